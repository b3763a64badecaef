"""``protect()`` asks for its mode, and gives it to each view that has no policy of its own."""

import json

import pytest
from django.contrib.auth.models import Group
from django.core.exceptions import ImproperlyConfigured
from django.urls import path

from django_idempotency import IdempotencyPolicy, PolicyError
from django_idempotency.checks.registered import check_views
from django_idempotency.models import IdempotencyKey
from django_idempotency.urls import protect
from tests.integration.checks.endpoint_helpers import command

from .views import LEFT, OWN, PROTECTED, api_order, assert_replayed, order

pytestmark = pytest.mark.wide

with_commits = pytest.mark.django_db(transaction=True)


def list_stored_modes():
    return list(IdempotencyKey.objects.values_list("mode", flat=True))


@pytest.mark.parametrize("arguments", [{}, {"policy": IdempotencyPolicy(required=False)}, {"strict": False}])
def test_without_a_mode_protect_raises_and_names_both_choices_with_their_price(arguments):
    with pytest.raises(PolicyError) as error:
        protect([path("", order)], **arguments)
    _, at_most_once, atomic = str(error.value).splitlines()
    assert all(part in at_most_once for part in ('mode="at_most_once"', "does not run the view again"))
    assert all(part in atomic for part in ('mode="atomic"', "other systems", "lock"))


@with_commits
@pytest.mark.parametrize(("mode", "other"), [("atomic", "at_most_once"), ("at_most_once", "atomic")])
@pytest.mark.parametrize("source", ["argument", "policy", "setting"])
def test_the_mode_comes_from_the_argument_else_the_policy_else_the_setting(serve, send, settings, source, mode, other):
    setting, arguments = {
        "argument": (other, {"policy": IdempotencyPolicy(mode=other), "mode": mode}),
        "policy": (other, {"policy": IdempotencyPolicy(mode=mode)}),
        "setting": (mode, {}),
    }[source]
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"MODE": setting}
    serve(protect([path("", order)], **arguments))
    assert_replayed(send(), send())
    assert list_stored_modes() == [mode]


def test_a_mode_in_the_policy_is_enough():
    (pattern, *_) = protect([path("", order)], IdempotencyPolicy(mode="at_most_once"))
    assert pattern.callback is not order


@with_commits
def test_each_kind_of_view_acts_once_in_at_most_once_mode(serve, send, subtests):
    for number, (kind, view) in enumerate(PROTECTED.items()):
        with subtests.test(kind):
            Group.objects.all().delete()
            serve(protect([path("", view)], mode="at_most_once"))
            assert_replayed(send(key=f"k{number}"), send(key=f"k{number}"))
            assert (Group.objects.count(), check_views()) == (1, [])
    assert list_stored_modes() == ["at_most_once"] * len(PROTECTED)


@with_commits
def test_a_view_with_its_own_policy_keeps_its_mode(serve, send):
    for number, view in enumerate(OWN.values()):
        serve(protect([path("", view)], mode="at_most_once"))
        assert_replayed(send(key=f"k{number}"), send(key=f"k{number}"))
    assert list_stored_modes() == ["atomic"] * len(OWN)


def test_a_view_that_is_refused_in_atomic_mode_is_refused_in_at_most_once_mode(subtests):
    for kind, (view, reason) in LEFT.items():
        with subtests.test(kind):
            with pytest.raises(ImproperlyConfigured) as error:
                protect([path("", view)], mode="at_most_once")
            assert reason in str(error.value)


def test_the_list_of_endpoints_shows_the_mode_of_each_view(serve):
    reviewed = protect([path("reviewed/", api_order)], mode="atomic")
    serve(protect([*reviewed, path("own/", OWN["APIView"]), path("other/", order)], mode="at_most_once"))
    modes = {"/reviewed/": "atomic", "/own/": "atomic", "/other/": "at_most_once"}
    assert {each["url"]: each["mode"] for each in json.loads(command("--json")[0])["endpoints"]} == modes
    printed = command()[0]
    for url, mode in modes.items():
        assert printed.partition(f" {url}")[2].partition(",")[0].endswith(f" {mode}"), printed
