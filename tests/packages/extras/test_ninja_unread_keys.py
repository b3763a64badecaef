"""Django Ninja: a client sends its key in a header that the operation does not read."""

from __future__ import annotations

import pytest

from tests.acceptance.scenarios.shared_checks import assert_names_the_header_and_its_advice_works

from .ninjas import async_operation, operation

pytestmark = pytest.mark.usefixtures("committed")


@pytest.mark.parametrize("way", [operation, async_operation])
def test_ninja_logs_a_key_in_another_header_once_with_advice_that_works(site, way, caplog):
    assert_names_the_header_and_its_advice_works(site, way, caplog)
