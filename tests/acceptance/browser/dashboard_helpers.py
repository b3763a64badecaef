"""The endpoints, addresses and pictures that the tests of the admin's pages share."""

import os
from pathlib import Path

PAY, REFUND, EXPORT = (
    "shop.views.ChargeViewSet:create:POST",
    "shop.views.RefundViewSet:create:POST",
    "shop.views.export:POST",
)


APP = "/admin/django_idempotency/"
LIST = f"{APP}idempotencykey/"
PAGE = f"{LIST}dashboard/"
OTHERS = "[aria-labelledby=timeline] tbody tr:not([aria-current])"
"""The rows of a record's timeline, except its own."""

SCREENSHOTS = Path(__file__).resolve().parents[3] / "docs/_static"


def renew_picture(browser, name, *, width=None, height=None):
    """With ``IDEMPOTENCY_SCREENSHOTS=1``, replace a picture of the manual by the page that the browser shows."""
    if not os.environ.get("IDEMPOTENCY_SCREENSHOTS"):
        return
    if width:
        browser.resize(width, 900)
    # Without the admin's list of apps beside it, which is not ours.
    browser.ask("document.querySelector('#main.shifted #toggle-nav-sidebar')?.click()")
    browser.picture(SCREENSHOTS / name, height=height or browser.ask("return document.documentElement.scrollHeight"))
