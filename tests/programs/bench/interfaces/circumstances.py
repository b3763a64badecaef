"""Costs that only some projects have, or only at some times: after a rename, at a start, or on a second connection."""

from collections.abc import Iterator
from functools import partial
from statistics import median
from unittest.mock import patch

from django.db import connection
from django.test import override_settings
from django.urls import clear_url_caches, path, reverse
from django.utils import timezone
from rest_framework.request import Request

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import renamed_views
from django_idempotency.models import OutcomeCount
from django_idempotency.urls import protect

from ..effects import Authentication, Caller
from ..models import Payment
from .request_views import OURS, UNPROTECTED, Pay
from .requests import Input, build_order, build_sender
from .rows import Probe, Row, clock_time, processor_time

REQUESTS_PER_TURN = 15
USUAL_URLS = 10


class Plain(Pay):
    """Only PATCH has former names, so that no other row searches them."""

    patch = Pay.post


class Atomic(IdempotencyMixin, Plain):
    pass


class WritingAuthentication(Authentication):
    def authenticate(self, request: Request) -> tuple[Caller, None]:
        Payment.objects.create(amount=1, currency="EUR", reference="fee")
        return super().authenticate(request)


class Writing(Pay):
    authentication_classes = (WritingAuthentication,)


class AtMostOnce(IdempotencyMixin, Pay):
    idempotency_policy = IdempotencyPolicy(mode=IdempotencyMode.AT_MOST_ONCE)


class WritingAtMostOnce(AtMostOnce, Writing):
    pass


urlpatterns = [
    path(f"{name}/{protection}/", view.as_view())
    for name, views in {
        "atomic": (Plain, Atomic),
        "at-most-once": (Pay, AtMostOnce),
        "writing": (Writing, WritingAtMostOnce),
    }.items()
    for protection, view in zip((UNPROTECTED, OURS), views, strict=True)
]


def list_rows() -> Iterator[Row]:
    with override_settings(ROOT_URLCONF=__name__):
        yield Row("1 renamed view, fresh, by the clock", "no renamed view", _prepare_renamed)
        with patch.dict(connection.settings_dict, ATOMIC_REQUESTS=True):
            name = "AT_MOST_ONCE on a second connection, 1.85 kB of JSON, fresh, by the clock"
            yield Row(name, "on one connection", _prepare_second_connection)
    yield Row(f"the first reverse() among {USUAL_URLS} URLs", "without protect()", _prepare_reverse)


def _prepare_renamed(scale: int) -> tuple[Probe, Probe]:
    sent = build_order(100, 1)
    after_rename, usual = (_time_key("atomic", sent, method) for method in ("PATCH", "POST"))
    usual()
    former = {f"gone.View{number}:PATCH" for number in range(scale)}
    OutcomeCount.objects.filter(endpoint__startswith="gone.").delete()
    for name in former:
        OutcomeCount.objects.create(minute=timezone.now(), endpoint=name, outcome="new", n=1)
    names = renamed_views._names_by_alias()[connection.alias]
    names._look()  # A worker does so once a minute.
    assert names.list_vanished() == former, names.list_vanished()
    return after_rename, usual


def _prepare_second_connection(scale: int) -> tuple[Probe, Probe]:
    """The claim must commit, and what the authentication has written must not."""
    sent = build_order(1_850, scale)
    return _time_key("writing", sent), _time_key("at-most-once", sent)


def _time_key(view: str, sent: Input, method: str = "POST") -> Probe:
    """Return a probe of what a new key adds to the unprotected view."""
    bare, ours = (build_sender(view, each, sent, method=method, timer=clock_time) for each in (UNPROTECTED, OURS))
    return lambda: median(ours() - bare() for _ in range(REQUESTS_PER_TURN))


def _prepare_reverse(scale: int) -> tuple[Probe, Probe]:
    def probe(*, is_protected: bool) -> float:
        urls = [path(f"{each}/<int:pk>/", Pay.as_view(), name=f"view{each}") for each in range(USUAL_URLS * scale)]
        urlconf = tuple(protect(urls, mode="atomic") if is_protected else urls)
        cost = processor_time(partial(reverse, "view0", urlconf, args=[1]))()
        clear_url_caches()  # They would keep each URLconf.
        return cost

    return partial(probe, is_protected=True), partial(probe, is_protected=False)
