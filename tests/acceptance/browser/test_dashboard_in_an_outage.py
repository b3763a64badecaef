"""The dashboard in an outage. ``IDEMPOTENCY_SCREENSHOTS=1`` takes the picture of the README anew."""

from datetime import timedelta

import pytest
from django.utils import timezone

from django_idempotency.core.causes import Cause, Reason
from django_idempotency.storage.ages import claims_in_flight
from tests.support.databases.reviews import in_review

from .dashboard_helpers import PAGE, renew_picture

SHIP, RECALL = "shop.views.OrderViewSet:ship:POST", "shop.views.OrderViewSet:recall:POST"


@pytest.fixture(scope="module")
def outage(filled):
    claims_in_flight("default").filter(lease_expires_at__lt=timezone.now()).delete()
    reason = Reason("the call 'recall' got no answer, and may not be sent again", Cause.CANNOT_RESEND)
    in_review("shop.recall", "warehouse", endpoint=RECALL, held_reason=reason, age=timedelta(hours=2))
    for minutes in range(13, 25):
        age = timedelta(minutes=minutes)
        in_review("shop.ship", "warehouse", Cause.NO_ANSWER, endpoint=SHIP, sweep_after=timezone.now(), age=age)


@pytest.mark.django_db
def test_the_dashboard_says_for_which_system_requests_are_waiting(outage, browser):
    browser.resize(1100, 900)
    browser.open(PAGE)
    assert "12 requests are waiting for warehouse" in browser.one("#content").text
    assert not browser.all("#trend"), "no sweep has counted the backlog, so nothing is said of its trend"
    renew_picture(browser, "admin.png", height=650)
