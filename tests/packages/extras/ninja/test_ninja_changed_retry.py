"""Django Ninja: a client changes its request before the first one has ended."""

import pytest

from tests.acceptance.scenarios.phased_helpers import Outside, payment
from tests.acceptance.scenarios.shared_checks import assert_advises_no_new_key_until_the_payment_has_ended

from .ninjas import operation

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("own_registry", "committed")]


@pytest.fixture
def outside():
    return Outside()


@pytest.fixture
def pay(outside):
    return payment(outside)


def test_a_changed_retry_of_a_held_ninja_payment_is_advised_no_new_key(site, pay, outside):
    assert_advises_no_new_key_until_the_payment_has_ended(site, operation, pay, outside)
