"""What a request with a key costs in a view as a shop would write it: a nested serializer, reads, and blocks.

The rows compare whole requests, because the time of a large order varies by more than a key adds to it.
"""

import json
from collections.abc import Iterator
from functools import partial

from django.test import override_settings
from django.urls import path
from drf_idempotency.middleware import IdempotencyMiddleware
from ninja import NinjaAPI, Schema

from django_idempotency import drf, ninja
from django_idempotency.urls import protect

from ..effects import Orders
from ..models import Product
from ..shop import place_order
from .request_views import OURS, PEER, UNPROTECTED, name_caller
from .requests import Input, build_sender
from .rows import Probe, Row

USUAL_LINES = 3
INTERFACES = {"mixin": "DRF mixin", "protect": "protect()", "ninja": "Ninja"}


class OrdersWithMixin(drf.IdempotencyMixin, Orders):
    pass


class LineIn(Schema):
    product_id: int
    quantity: int


class OrderIn(Schema):
    customer: str
    lines: list[LineIn]


class LineOut(LineIn):
    name: str
    price: int

    @staticmethod
    def resolve_name(line):
        return line.product.name


class OrderOut(Schema):
    id: int
    customer: str
    total: int
    lines: list[LineOut]


def build_ninja_view(decorate, name):
    api = NinjaAPI(urls_namespace=f"orders-{name}")

    def order_by_ninja(request, data: OrderIn):
        return place_order(**data.model_dump())

    api.post("/orders", response=OrderOut)(decorate(order_by_ninja))
    return next(pattern.callback for pattern in api.urls[0] if pattern.name == "order_by_ninja")


_by_drf = Orders.as_view()
_by_ninja = build_ninja_view(lambda view: view, UNPROTECTED)

urlpatterns = [
    path(f"mixin/{OURS}/", OrdersWithMixin.as_view()),
    *protect([path(f"protect/{OURS}/", _by_drf)], mode="atomic"),
    path(f"ninja/{OURS}/", build_ninja_view(ninja.idempotent(scope=name_caller, endpoint="orders"), OURS)),
]
for _interface, _view in {"mixin": _by_drf, "protect": _by_drf, "ninja": _by_ninja}.items():
    urlpatterns.append(path(f"{_interface}/{PEER}/", IdempotencyMiddleware(_view).__call__))


def list_rows() -> Iterator[Row]:
    with override_settings(ROOT_URLCONF=__name__):
        for interface, name in INTERFACES.items():
            yield Row(f"{name}, an order of {USUAL_LINES} lines, fresh", PEER, partial(_prepare, interface))


def _prepare(interface: str, scale: int) -> tuple[Probe, Probe]:
    products = Product.objects.bulk_create(Product(name="Steel bolt M8", price=40) for _ in range(USUAL_LINES * scale))
    order = {"customer": "Anna Müller", "lines": [{"product_id": each.pk, "quantity": 2} for each in products]}
    sent = Input(json.dumps(order).encode())
    return build_sender(interface, OURS, sent), build_sender(interface, PEER, sent)
