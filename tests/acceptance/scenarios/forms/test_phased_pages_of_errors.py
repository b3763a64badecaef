"""In PHASED mode, a form's page of errors is recorded too, unless its operation has begun."""

from contextlib import closing
from datetime import timedelta

import pytest
from django.contrib.auth.models import Group
from django.db import connection, connections
from django.shortcuts import redirect, render
from rest_framework.views import APIView

from django_idempotency import Decision, IdempotencyPolicy, OutcomeRules
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body, from_form
from django_idempotency.operations import operation
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.testing.operations import let_time_pass
from tests.acceptance.scenarios.site import REPLAYED, assert_replays, effect, problem, records, rows
from tests.support.timing.crowds import Crowd

from .pages import FIRST_KEY, TEMPLATES, OrderForm, read_key

pytestmark = pytest.mark.usefixtures("committed", "no_operations")
wide = pytest.mark.wide


class SoldOut(Exception):
    pass


class Shop:
    def __init__(self):
        self.charges, self.loses_answer = [], False

        @operation("phased_pages.pay", downstream_takes_keys=True)
        def pay(op, name):
            op.phase("reserve", lambda: self.reserve(name))
            op.call("charge", self.charge)
            return op.finish(lambda: effect().pk, status=302, headers=[("Location", "/thanks/")])

        self.pay = pay

    def reserve(self, name):
        if "sold out" in name:
            raise SoldOut

    def charge(self, key):
        self.charges.append(key)
        if self.loses_answer:
            raise TimeoutError

    def order(self, request):
        form = OrderForm(request.POST)
        if form.is_valid():
            try:
                self.pay(name=form.cleaned_data["name"])
                return redirect("/thanks/")
            except Exception as error:  # noqa: BLE001 - as a careless view does
                form.add_error(None, type(error).__name__)
        return render(request, "page.html", {"form": form})

    def protect(self, **policy):
        policy = {"key": from_form, "mode": "phased", "endpoint": "order", **policy}
        return idempotent_view(**policy)(self.order)


@pytest.fixture
def shop(templates):
    templates |= TEMPLATES
    return Shop()


@pytest.mark.parametrize("atomic_requests", [False, pytest.param(True, marks=wide)])
@pytest.mark.parametrize("mistake", ["wrong", pytest.param("right, but sold out", marks=wide)])
def test_a_resubmission_after_back_leads_to_the_same_payment(
    site, shop, click, in_atomic_requests, atomic_requests, mistake
):
    in_atomic_requests(atomic_requests)
    site.add(shop.protect())
    orders = [click("right", read_key(click(mistake))) for _ in range(2)]
    assert ([REPLAYED in each for each in orders], len(shop.charges), rows()) == ([False, True], 1, 1)


@wide
def test_the_first_page_can_still_be_corrected(site, shop, click):
    site.add(shop.protect())
    assert [click(name).status_code for name in ("wrong", "worse", "wrong")] == [200, 200, 200]
    first = click("right")
    assert_replays(click("right"), first)
    assert (problem(click("wrong")), len(shop.charges), rows(), records()) == ("key-reused", 1, 1, 1)


@wide
def test_a_write_outside_the_operation_leaves_the_key_open_for_a_correction(site, shop, click):
    @idempotent_view(key=from_form, mode="phased", endpoint="order")
    def remember_and_order(request):
        Group.objects.update_or_create(name="the last address")
        return shop.order(request)

    site.add(remember_and_order)
    assert ([click(name).status_code for name in ("wrong", "right")], len(shop.charges)) == ([200, 302], 1)


@wide
@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
def test_clicks_that_correct_the_first_page_at_the_same_time_pay_once(site, shop, click):
    site.add(shop.protect())
    click("wrong")
    with Crowd(4) as crowd:
        clicks = crowd.at_once(4, lambda: click("right"))
    assert ({each.status_code for each in clicks}, len(shop.charges), rows(), records()) == ({302}, 1, 1, 1)


@wide
@pytest.mark.parametrize("is_correction", [False, True])
def test_errors_after_an_unanswered_charge_leave_it_to_the_sweeper(site, shop, click, is_correction):
    site.add(shop.protect())
    if is_correction:
        click("wrong")
    shop.loses_answer = True
    assert problem(click("right")) == "outcome-unknown"
    shop.loses_answer = False
    let_time_pass("default", timedelta(minutes=30))
    list(sweep("default", limit=10))
    again = click("right")
    assert (again.status_code, REPLAYED in again, rows(), records()) == (302, True, 1, 1)
    assert shop.charges == [shop.charges[0]] * 2


@wide
def test_a_refusal_that_has_written_in_another_mode_is_not_replaced(site, shop, click):
    site.add(shop.protect(mode="at_most_once", key=from_body("token")))
    click("wrong", key="another", token=FIRST_KEY)
    site.urlpatterns.clear()
    site.add(shop.protect())
    assert (problem(click("right")), shop.charges) == ("key-reused", [])


@wide
def test_a_rule_of_the_project_releases_the_key(site, shop, click):
    site.add(shop.protect(outcomes=OutcomeRules(by_status={400: Decision.RELEASE})))
    assert (click("wrong").status_code, records()) == (200, 0)


@wide
@pytest.mark.skipif(connection.vendor != "postgresql", reason="it ends a session of PostgreSQL")
def test_a_page_that_cannot_be_recorded_is_not_sent(site, shop, click):
    @idempotent_view(key=from_form, mode="phased")
    def order_and_lose_connection(request):
        with closing(connections.create_connection("default")) as other, other.cursor() as cursor:
            cursor.execute("SELECT pg_terminate_backend(%s, 5000)", [connection.connection.info.backend_pid])
        return shop.order(request)

    site.add(order_and_lose_connection)
    assert (click("wrong").status_code, records()) == (503, 0)


@wide
def test_the_rest_framework_does_not_take_the_page_for_a_result(site, shop, click, caplog):
    class Order(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(key=from_form, mode="phased")

        def post(self, request):
            return shop.order(request)

    site.add(Order.as_view())
    first = click("wrong")
    assert_replays(click("wrong"), first)
    assert "could not be rendered" not in caplog.text
