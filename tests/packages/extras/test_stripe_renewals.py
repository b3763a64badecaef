"""The example's bookshop: a month that the shop charges by itself, or that the customer pays."""

from contextlib import contextmanager
from datetime import timedelta
from importlib import import_module
from types import SimpleNamespace
from uuid import uuid4

import pytest
from django.apps import apps
from django.core.management import call_command
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.db.models import F
from stripe import StripeError

from django_idempotency.core.errors import KeyReused, OutcomeUnknown
from django_idempotency.core.states import ClaimVersion
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined, Happened
from django_idempotency.recovery.decisions import answer_by_person
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.storage.ages import claims_in_flight
from django_idempotency.testing.operations import let_time_pass, recover_operations, run_operation
from example_project.bookshop.models import Credit, Order, Renewal

from .paying.bookshop import paste_release
from .paying.project import Project
from .stripe_stand_in import error

pytestmark = pytest.mark.full

BILLING = import_module("example_project.bookshop.migrations.0005_bill_begun_months")


@pytest.fixture
def membership(shop):
    return Order.objects.create(owner=shop.user, product="club", status="paid")


@pytest.fixture
def renew(shop, membership):
    def run(card, month="2027-01"):
        return shop.checkout.renew.__wrapped__(order=membership.pk, month=month, customer="cus_1", card=card).status

    return run


def get_bill():
    return Order.objects.get(product="month")


def press_pay(shop):
    return shop.browser.post(f"/bookshop/orders/{get_bill().pk}/pay/", {"_idempotency_key": str(uuid4())})["Location"]


def forget_keys(shop):
    shop.stripe.saved.clear()
    with connection.cursor() as cursor:
        cursor.execute(f"DELETE FROM {IdempotencyKey._meta.db_table}")


def assert_paid_once(shop):
    shop.deliver()
    assert len(shop.stripe.all("payment_intent", status="succeeded")) == Credit.objects.count() == 1
    assert get_bill().status == "paid"


@pytest.mark.parametrize("has_key_expired", [False, True], ids=["an hour later", "three days later"])
@pytest.mark.parametrize("card", ["declined", "3ds"])
def test_a_good_card_after_a_decline_is_charged_once(shop, worker, membership, card, has_key_expired):
    task = worker.app.tasks["example_project.bookshop.checkout.renew"]
    for each in (card, "card", "card"):
        task.delay(order=membership.pk, month="2027-01", customer="cus_1", card=each)
    with pytest.raises(Declined):
        worker.work()
    for _ in range(2):
        if has_key_expired:
            forget_keys(shop)
        worker.work()
    assert_paid_once(shop)


def test_the_same_card_is_tried_again_after_each_decline(shop, renew):
    assert [renew("declined") for _ in range(3)] == [402] * 3
    assert len(shop.stripe.all("payment_intent")) == 3


@pytest.mark.parametrize("has_events", [True, False])
def test_a_card_is_tried_eight_times_and_reported_and_then_another_card_pays(shop, renew, caplog, has_events):
    for _ in range(10):
        assert renew("declined") == 402
        if has_events:
            shop.deliver()
    assert len(shop.stripe.all("payment_intent")) == 8
    assert caplog.text.count("is not tried again") == 1
    assert renew("card") == 201
    assert renew("declined", "2027-02") == 402
    assert len(shop.stripe.all("payment_intent")) == 10


def test_two_bad_cards_in_turn_are_each_tried_eight_times(shop, renew):
    assert {renew(card) for card in ["declined", "3ds"] * 9} == {402}
    assert len(shop.stripe.all("payment_intent")) == 16


def test_outages_do_not_count_as_declines(shop, renew):
    for _ in range(8):
        shop.stripe.faults["payment_intent"] = [error(429)]
        with pytest.raises(OutcomeUnknown):
            renew("card")
        assert [answer.status for answer in recover_operations(after=timedelta(hours=13))] == [402]
    assert renew("card") == 201


def test_each_failed_debit_of_a_saved_account_is_reported_and_counts_as_a_decline(shop, renew, caplog):
    for _ in range(8):
        assert renew("sepa") == 202
        shop.stripe.advance(shop.stripe.all("payment_intent")[-1], "payment_failed")
        call_command("settle_bookshop")
        shop.deliver()
    assert caplog.text.count("The debit of order") == 8
    assert renew("sepa") == 402
    assert len(shop.stripe.all("payment_intent")) == 8


@pytest.mark.parametrize(("card", "is_reported"), [("declined", False), ("card", True)])
def test_a_bill_that_staff_mark_as_paid_during_a_lost_answer_stays_paid(shop, renew, caplog, card, is_reported):
    shop.stripe.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(OutcomeUnknown):
        renew(card)
    Order.objects.update(status="paid")
    recover_operations()
    forget_keys(shop)
    assert (renew("card"), len(shop.stripe.all("payment_intent"))) == (200, 1)
    assert ("was set to paid by hand" in caplog.text) == is_reported


def test_each_month_has_a_bill_of_its_own(shop, renew):
    assert (renew("card"), renew("card", "2027-02")) == (201, 201)
    assert Credit.objects.count() == 2


def test_a_month_that_was_given_up_can_be_tried_again(shop, renew):
    shop.stripe.faults["payment_intent"] = [error(429)]
    with pytest.raises(OutcomeUnknown):
        renew("card")
    assert [answer.status for answer in recover_operations(after=timedelta(hours=13))] == [402]
    assert renew("card") == 201
    assert_paid_once(shop)


def test_a_month_can_be_tried_again_after_a_person_has_declined_its_charge_without_a_result(shop, renew):
    shop.stripe.faults["payment_intent"] = ["saved 500 without effect"]
    with pytest.raises(OutcomeUnknown):
        renew("card")
    let_time_pass("default", timedelta(days=2))
    list(sweep("default", limit=1))
    let_time_pass("default", timedelta(hours=1))
    seen = ClaimVersion(*claims_in_flight("default").values_list("pk", "owner_token", "lease_expires_at").get())
    answer_by_person("default", seen, lambda: None, get_bill().attempt, Happened(None, declined=True))
    recover_operations()
    assert renew("card") == 201
    assert_paid_once(shop)


@pytest.mark.parametrize("has_events", [True, False], ids=["by its event", "by the job"])
@pytest.mark.parametrize(("ending", "status"), [("succeeded", 200), ("payment_failed", 201)])
def test_a_saved_debit_holds_its_month_until_it_ends(shop, renew, ending, status, has_events):
    assert renew("sepa") == 202
    forget_keys(shop)
    assert renew("card") == 202
    assert "/bookshop/orders/" in press_pay(shop)
    (debit,) = shop.stripe.all("payment_intent")
    shop.stripe.advance(debit, ending)
    if has_events:
        shop.deliver()
    else:
        call_command("settle_bookshop")
    forget_keys(shop)
    assert renew("card") == status
    assert_paid_once(shop)


def test_another_card_is_refused_while_the_key_of_an_open_attempt_is_stored(shop, renew):
    renew("sepa")
    with pytest.raises(KeyReused):
        renew("card")
    assert shop.stripe.posts == ["payment_intent"]


def test_the_late_event_of_a_decline_does_not_end_the_next_attempt(shop, renew):
    renew("declined")
    renew("sepa")
    shop.deliver()
    assert get_bill().status == "paying"


def test_the_job_cancels_a_charge_that_has_waited_for_the_customer_for_an_hour(shop, renew):
    assert renew("app") == 202
    call_command("settle_bookshop")
    assert shop.stripe.list_approvals()
    Order.objects.update(begun_at=F("begun_at") - timedelta(minutes=61))
    call_command("settle_bookshop")
    assert not shop.stripe.list_approvals()
    assert renew("card") == 201


def test_the_card_is_not_tried_while_the_customers_session_can_be_paid(shop, renew, membership):
    renew("declined")
    press_pay(shop)
    assert renew("card") == 202
    (session,) = shop.stripe.all("checkout.session", mode="payment")
    shop.stripe.complete(session)
    assert_paid_once(shop)
    assert Credit.objects.get().order == membership


def test_the_card_is_tried_again_once_the_customers_session_has_expired(shop, renew):
    renew("declined")
    press_pay(shop)
    assert renew("card") == 202
    Order.objects.update(begun_at=F("begun_at") - timedelta(minutes=61))
    call_command("settle_bookshop")
    assert renew("card") == 201
    assert_paid_once(shop)


def test_no_session_begins_while_a_charge_has_no_answer(shop, renew):
    renew("declined")
    shop.stripe.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(OutcomeUnknown):
        renew("card")
    press_pay(shop)
    assert not shop.stripe.all("checkout.session")
    recover_operations()
    assert_paid_once(shop)


def test_the_bill_of_a_month_cannot_become_a_book(shop, renew):
    renew("declined")
    assert shop.browser.post(f"/bookshop/orders/{get_bill().pk}/change/", {"product": "book"}).status_code == 409
    assert get_bill().status == "failed"


def test_an_earlier_intent_that_staff_confirm_again_is_credited_and_reported(shop, renew, caplog):
    renew("declined")
    renew("card")
    shop.stripe.advance(shop.stripe.all("payment_intent")[0], "succeeded")
    shop.deliver()
    assert Credit.objects.count() == 2
    assert "no month waits for it" in caplog.text


@pytest.fixture
def deploy(shop, settings, monkeypatch):
    """Return a context manager in which a release's operations take the place of today's."""

    @contextmanager
    def run(release):
        registry = import_module("django_idempotency.operations.definitions").registry
        deployed = dict(registry)
        project = Project(settings, monkeypatch, SimpleNamespace(address="127.0.0.1"), shop.stripe, release)
        try:
            yield paste_release(project)
        finally:
            project.client.close()
            registry.update(deployed)

    return run


@pytest.fixture
def run_in_0_7_0(deploy, membership):
    """Return a function that renews with that release, and then deploys this code and its migration."""

    def run(card):
        try:
            with deploy("0.7.0") as released:
                released.renew(order=membership.pk, month="2027-01", customer="cus_1", card=card)
        finally:
            BILLING.bill_begun_months(apps, SimpleNamespace(connection=connection))

    return run


@pytest.mark.parametrize(("card", "status"), [("card", 200), ("declined", 202)])
def test_a_month_that_0_7_0_has_begun_is_not_charged_again(shop, renew, run_in_0_7_0, card, status):
    run_in_0_7_0(card)
    forget_keys(shop)
    assert renew("card") == status
    assert shop.stripe.posts == ["payment_intent"]


def test_a_renewal_that_is_in_flight_at_the_deployment_finishes(shop, renew, run_in_0_7_0):
    shop.stripe.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(OutcomeUnknown):
        run_in_0_7_0("card")
    assert [answer.status for answer in recover_operations()] == [201]
    assert renew("card") == 201
    assert len(shop.stripe.all("payment_intent")) == Credit.objects.count() == Renewal.objects.count() == 1


@pytest.mark.parametrize(("card", "answer", "status"), [("card", 201, "paid"), ("declined", 402, "failed")])
def test_a_renewal_that_began_under_0_8_0_finishes(shop, deploy, membership, card, answer, status):
    shop.stripe.faults["payment_intent"] = ["lost answer"]
    with deploy("0.8.0") as released, pytest.raises(OutcomeUnknown):
        released.renew(order=membership.pk, month="2027-01", customer="cus_1", card=card)
    assert [each.status for each in recover_operations()] == [answer]
    assert (get_bill().status, len(shop.stripe.all("payment_intent"))) == (status, 1)


@pytest.mark.parametrize("name", ["pay_order", "start_checkout"])
def test_a_checkout_that_began_under_0_8_0_finishes(shop, deploy, name):
    if name == "pay_order":
        arguments = {"order": Order.objects.create(owner=shop.user, product="book").pk}
    else:
        arguments = {"owner": shop.user.pk, "product": "book"}
    shop.stripe.faults["session"] = ["lost answer"]
    with deploy("0.8.0") as released, pytest.raises(StripeError):
        run_operation(getattr(released, name), site="http://testserver/", **arguments)
    assert [each.status for each in recover_operations()] == [303]
    assert [each["id"] for each in shop.stripe.all("checkout.session")] == [Order.objects.get().session]


def test_a_prompt_charge_that_began_under_0_8_0_finishes(shop, deploy):
    order = Order.objects.create(owner=shop.user, product="book")
    shop.stripe.faults["capture"] = ["lost answer"]
    with deploy("0.8.0") as released, pytest.raises(StripeError):
        run_operation(released.charge_promptly, order=order.pk, customer="cus_1", card="card")
    assert [each.status for each in recover_operations()] == [201]
    assert [each["id"] for each in shop.stripe.all("payment_intent")] == [Order.objects.get().paid_by]


@pytest.mark.parametrize("migration", ["0003_attempt", "0005_bill_begun_months"], ids=["0.7.0", "0.8.0"])
def test_the_models_of_an_earlier_release_go_on_writing(shop, migration):
    released = MigrationLoader(None).project_state(("bookshop", migration)).apps
    order = released.get_model("bookshop", "Order").objects.create(owner_id=shop.user.pk, product="club")
    released.get_model("bookshop", "Renewal").objects.create(order=order, month="2027-01")
    order.status = "paid"
    order.save()
    assert Order.objects.values_list("status", "failures", "intent").get() == ("paid", 0, "")
