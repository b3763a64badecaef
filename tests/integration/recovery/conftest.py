"""What the tests of resolvers share."""

import pytest


@pytest.fixture
def asked():
    """What the resolver was asked about."""
    return []
