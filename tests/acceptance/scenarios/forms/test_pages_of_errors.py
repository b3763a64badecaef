"""A form's page of errors has a new key. What may its old key still do?"""

from threading import Event

import pytest
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.http import HttpResponse, JsonResponse
from django.shortcuts import redirect, render
from django.test import Client

from django_idempotency import Decision, FingerprintRules, OutcomeRules
from django_idempotency.claims import corrections
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body, from_form
from tests.acceptance.scenarios.site import REPLAYED, assert_replays, effect, problem, records, rows
from tests.support.timing.crowds import Crowd

from .pages import FIRST_KEY, TEMPLATES, OrderForm, read_key, read_keys

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide


@pytest.fixture
def shop(site, templates):
    """Add a view that calls ``before_errors`` if its form is wrong, and return the list of its runs."""
    templates |= TEMPLATES

    def add(before_errors=lambda request: None, template="page.html", status=200, **policy):
        runs = []

        @idempotent_view(**{"key": from_form, "endpoint": "order", **policy})
        def order(request):
            runs.append(request.POST["name"])
            form = OrderForm(request.POST)
            if form.is_valid():
                effect()
                return redirect("/thanks/")
            return before_errors(request) or render(request, template, {"form": form}, status=status)

        site.add(order)
        return runs

    return add


def save_a_row(request):
    effect()


def fill_cart(request):
    request.session["cart"] = request.session.get("cart", 0) + 1


def lock_a_row(request):
    with transaction.atomic():
        User.objects.select_for_update().get()


@pytest.mark.parametrize("mode", ["atomic", "leased", "at_most_once"])
@pytest.mark.parametrize("template", ["page.html", pytest.param("fragment.html", marks=wide)])
def test_an_import_with_errors_saves_once_for_two_clicks_that_differ(shop, click, mode, template):
    shop(save_a_row, template, mode=mode)
    first = click("wrong", time=1)
    assert (problem(click("wrong", time=2)), rows()) == ("key-reused", 1)
    assert_replays(click("wrong", time=1), first)


@wide
def test_a_charge_that_has_timed_out_is_not_made_again_for_a_click_that_differs(shop, click):
    charges = shop(mode="at_most_once")
    click("wrong", time=1)
    assert (problem(click("wrong", time=2)), len(charges)) == ("key-reused", 1)


@wide
def test_a_refusal_that_an_earlier_release_has_recorded_stays_correctable(shop, click, site):
    """With a key from another finder, the record gets the same notes as a form's had in format 12."""
    rules = FingerprintRules(exclude=["_idempotency_key"])
    shop(save_a_row, "fragment.html", key=from_body("token"), fingerprint=rules)
    click("wrong", key="another", token=FIRST_KEY)
    site.urlpatterns.clear()
    shop(fingerprint=rules)
    assert [click(name, token=FIRST_KEY).status_code for name in ("worse", "wrong", "right")] == [200, 422, 302]
    assert rows() == 2


@pytest.mark.parametrize("status", [200, pytest.param(400, marks=wide), pytest.param(422, marks=wide)])
def test_two_equal_clicks_fill_the_cart_once(shop, click, site, mode, status):
    runs = shop(fill_cart, status=status, mode=mode)
    first = click("wrong")
    assert_replays(click("wrong"), first)
    assert (len(runs), site.client("ann").session["cart"]) == (1, 1)


@pytest.mark.parametrize("atomic_requests", [False, pytest.param(True, marks=wide)])
def test_a_resubmission_after_back_leads_to_the_same_order(shop, click, mode, in_atomic_requests, atomic_requests):
    in_atomic_requests(atomic_requests)
    shop(mode=mode)
    orders = [click("right", read_key(click("wrong"))) for _ in range(2)]
    assert ([REPLAYED in each for each in orders], rows()) == ([False, True], 1)


@wide
@pytest.mark.parametrize("before_errors", [fill_cart, lock_a_row])
def test_the_first_page_can_still_be_corrected(shop, click, mode, before_errors, monkeypatch):
    monkeypatch.setattr(corrections, "MOST_CORRECTIONS", 1)
    shop(before_errors, mode=mode)
    assert [click(name).status_code for name in ("wrong", "worse", "wrong", "right")] == [200, 200, 200, 302]
    assert rows() == 1


@wide
@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
def test_a_slow_bank_that_declines_is_asked_once_for_six_clicks(shop, site, mode):
    is_asked, may_answer = Event(), Event()

    def ask_bank(request):
        is_asked.set()
        assert may_answer.wait(30)

    def click():
        client = Client()
        client.cookies = cookies
        return client.post("/things/", {"_idempotency_key": FIRST_KEY, "name": "declined"})

    cookies = site.client("ann").cookies
    questions = shop(ask_bank, mode=mode)
    with Crowd(6) as crowd:
        clicks = [crowd.start(click)]
        assert is_asked.wait(30)
        clicks += [crowd.start(click) for _ in range(5)]
        may_answer.set()
    assert (len(questions), len({each.result().content for each in clicks})) == (1, 1)


@wide
def test_one_more_on_a_page_of_errors_is_not_taken_for_the_correction(shop, click, templates):
    templates["two_forms.html"] = templates["page.html"] * 2
    shop(template="two_forms.html")
    assert [click("right", key).status_code for key in read_keys(click("wrong"))] == [302, 302]
    assert rows() == 2


def roll_back(request):
    effect()
    transaction.set_rollback(True)


def keep_key(request):
    return HttpResponse(f'<input name="_idempotency_key" value="{FIRST_KEY}">', status=400)


@wide
@pytest.mark.parametrize(
    "options",
    [
        {"template": "fragment.html"},
        {"before_errors": keep_key},
        {"before_errors": lambda request: JsonResponse({"_idempotency_key": "Not valid."}, status=400)},
        {"before_errors": lambda request: HttpResponse('<a hx-include="[name=_idempotency_key]">', status=400)},
        {"status": 429},
        {"max_response_bytes": 10},
        {"before_errors": roll_back, "status": 400},
        {"outcomes": OutcomeRules(by_status={400: Decision.RELEASE})},
    ],
    ids=["fragment", "same key", "JSON", "no field", "429", "too large", "rollback", "own rule"],
)
def test_other_errors_release_the_key(shop, click, mode, options, in_atomic_requests):
    in_atomic_requests()
    runs = shop(mode=mode, **options)
    first, again = click("wrong"), click("wrong")
    assert first.status_code == again.status_code < 500
    assert (len(runs), records(), rows()) == (2, 0, 0)
