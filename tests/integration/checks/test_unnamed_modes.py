"""A view below ``protect()`` that has another mode only because its own policy names none."""

import pytest
from django.urls import path

from django_idempotency import IdempotencyPolicy
from django_idempotency.check_ids import short_id
from django_idempotency.checks.registered import check_views
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http import idempotent_view
from django_idempotency.urls import protect
from django_idempotency.webhooks import webhook_policy
from tests.integration.urls.views import Api, namesake, order

pytestmark = pytest.mark.wide


def find_unnamed_modes():
    return [each for each in check_views() if short_id(each) == "W088"]


WITHOUT_MODE = {
    "mixin": namesake(Api, IdempotencyMixin).as_view(),
    "policy of the class": namesake(Api, idempotency_policy=IdempotencyPolicy(required=False)).as_view(),
    "idempotent": idempotent(Api.as_view()),
    "idempotent_view": idempotent_view(order),
}


@pytest.mark.parametrize("name", WITHOUT_MODE)
def test_the_check_names_a_view_that_has_another_mode_only_because_it_names_none(serve, name):
    patterns = [path("", WITHOUT_MODE[name])]
    serve(protect(patterns, mode="at_most_once"))
    (warning,) = find_unnamed_modes()
    assert ("ATOMIC" in warning.msg, 'mode="at_most_once"' in warning.hint) == (True, True)
    for quiet in (patterns, protect(patterns, mode="atomic"), protect(protect(patterns, mode="atomic"), mode="leased")):
        serve(quiet)
        assert find_unnamed_modes() == []


def test_the_check_accepts_a_mode_that_is_named_or_that_a_webhook_needs(serve):
    views = [idempotent_view(mode="atomic")(order), idempotent_view(webhook_policy("shop", verify="elsewhere"))(order)]
    serve(protect([path(f"{number}", view) for number, view in enumerate(views)], mode="at_most_once"))
    assert find_unnamed_modes() == []
