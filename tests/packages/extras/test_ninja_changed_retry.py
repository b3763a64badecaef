"""Django Ninja: a client changes its request before the first one has ended."""

import pytest

from tests.acceptance.scenarios.phased_helpers import outside, own_registry, pay
from tests.acceptance.scenarios.test_changed_retry import assert_advises_no_new_key_until_the_payment_has_ended

from .ninjas import operation

__all__ = ["outside", "own_registry", "pay"]

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed")]


def test_a_changed_retry_of_a_held_ninja_payment_is_advised_no_new_key(site, pay, outside):
    assert_advises_no_new_key_until_the_payment_has_ended(site, operation, pay, outside)
