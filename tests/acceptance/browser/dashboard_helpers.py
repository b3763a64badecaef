"""The endpoints, addresses and pictures that the tests of the admin's pages share."""

import struct
from pathlib import Path

PAY, REFUND, EXPORT = (
    "shop.views.ChargeViewSet:create:POST",
    "shop.views.RefundViewSet:create:POST",
    "shop.views.export:POST",
)


APP = "/admin/django_idempotency/"
LIST = f"{APP}idempotencykey/"
PAGE = f"{LIST}dashboard/"
SCREENSHOTS = Path(__file__).resolve().parents[3] / "docs/_static"


def size_of_png(path):
    header = path.read_bytes()[:24]
    assert header.startswith(b"\x89PNG")
    return struct.unpack(">II", header[16:24])
