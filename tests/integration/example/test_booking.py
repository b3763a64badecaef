"""Who may book a transfer in the example's apps, and what the lists offer."""

import pytest
from django.apps import apps
from django.contrib.auth.models import Permission, User
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from example_project.bookshop import orders as bookshop
from example_project.payments.factories import OrderFactory
from example_project.payouts import models as payouts
from example_project.storefront import models as storefront

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

every_app = pytest.mark.parametrize("app", ["payments", "bookshop", "storefront", "payouts"])


@pytest.fixture(autouse=True)
def _load_urls():
    """If a test set Stripe's key first, the URLconf would import the storefront's views, which need the SDK."""
    reverse("admin:index")


def add_unpaid(app, owner):
    if app == "payments":
        return OrderFactory(owner=owner, amount=20_00)
    if app == "bookshop":
        return bookshop.place(owner.pk, "book")
    if app == "storefront":
        return storefront.Order.objects.create(owner=owner, items=[], amount=20_00)
    run, _ = payouts.Run.objects.get_or_create(name="january")
    return payouts.Payout.objects.create(run=run, payee=payouts.Payee.objects.create(account="ann"), amount=20_00)


def add_payment(unpaid, **fields):
    model = apps.get_model(unpaid._meta.app_label, "Payment")
    return model.objects.create(**{unpaid._meta.model_name: unpaid}, amount=20_00, **fields)


def find_list(unpaid):
    return f"/admin/{unpaid._meta.app_label}/{unpaid._meta.model_name}/"


def find_form(unpaid):
    return f"/admin/{unpaid._meta.app_label}/payment/add/?{unpaid._meta.model_name}={unpaid.pk}"


@every_app
def test_nobody_adds_changes_or_deletes_an_open_order_or_payout(admin_client, admin_user, app):
    unpaid = add_unpaid(app, admin_user)
    rows = find_list(unpaid)
    pages = ["add/", f"{unpaid.pk}/change/", f"{unpaid.pk}/delete/"]
    assert [admin_client.post(rows + page, {"post": "yes"}).status_code for page in pages] == [403] * 3
    admin_client.post(rows, {"action": "delete_selected", "_selected_action": unpaid.pk, "post": "yes"})
    assert admin_client.get(f"{rows}{unpaid.pk}/change/").status_code == 200


@every_app
def test_a_booking_needs_the_rights_to_add_a_payment_and_to_see_what_it_pays(client, admin_user, app):
    unpaid = add_unpaid(app, admin_user)
    view = f"view_{unpaid._meta.model_name}"
    staff = User.objects.create(username="staff", is_staff=True)
    client.force_login(staff)

    def visit(*rights):
        staff.user_permissions.set(Permission.objects.filter(content_type__app_label=app, codename__in=rights))
        pages = find_form(unpaid), f"/admin/{app}/payment/0/booked/"
        return find_form(unpaid) in client.get(find_list(unpaid)).text, *(client.get(p).status_code for p in pages)

    assert [visit(view), visit("add_payment")] == [(False, 403, 403)] * 2
    assert visit(view, "add_payment") == (True, 200, 404)


@every_app
def test_a_paid_row_offers_no_booking_and_no_row_takes_a_query(admin_client, admin_user, app):
    unpaid = add_unpaid(app, admin_user)
    admin_client.get(find_list(unpaid))
    with CaptureQueriesContext(connection) as of_one:
        admin_client.get(find_list(unpaid))
    queries = len(of_one)
    add_unpaid(app, admin_user)
    paid = add_unpaid(app, admin_user)
    add_payment(paid, status="paid")
    with CaptureQueriesContext(connection) as of_three:
        page = admin_client.get(find_list(unpaid)).text
    assert len(of_three) <= queries + 1  # One list fetches the refunds of all its payments.
    assert (f'{find_form(unpaid)}"' in page, f'{find_form(paid)}"' in page) == (True, False)
    lists = [admin_client.get(find_list(unpaid), {"paid": each}).context["cl"] for each in ("no", "yes")]
    assert [each.result_count for each in lists] == [2, 1]


@every_app
def test_the_form_of_what_was_paid_meanwhile_offers_no_booking(admin_client, admin_user, app):
    unpaid = add_unpaid(app, admin_user)
    assert 'value="Book"' in admin_client.get(find_form(unpaid)).text
    add_payment(unpaid, status="paid")
    page = admin_client.get(find_form(unpaid)).text
    assert ('value="Book"' in page, "cannot be booked now" in page) == (False, True)


def test_a_refused_payout_does_not_ask_for_its_transfer(admin_client, admin_user):
    payout = add_unpaid("payouts", admin_user)
    assert "Make the transfer" in admin_client.get(find_form(payout)).text
    add_payment(payout, reference="of-a-task")
    page = admin_client.post(find_form(payout), {"payout": payout.pk}).text
    assert ("Do not pay it by hand" in page, "Make the transfer" in page) == (True, False)


def test_a_booked_payout_still_shows_the_account_for_its_transfer(admin_client, admin_user):
    payout = add_unpaid("payouts", admin_user)
    payouts.Payee.objects.update(account="account-of-ann")
    assert admin_client.post(find_form(payout), {"payout": payout.pk}).status_code == 302
    assert "account-of-ann" in admin_client.get(f"{find_list(payout)}{payout.pk}/change/").text


def test_a_transfer_for_the_club_is_not_booked_for_a_period_that_has_ended(admin_client, admin_user):
    order = bookshop.place(admin_user.pk, "club")
    now = timezone.localtime()
    sent = {"order": order.pk, "received_amount": "15", "paid_until_0": f"{now:%F}", "paid_until_1": f"{now:%T}"}
    assert "This time has passed" in admin_client.post(find_form(order), sent).text
    assert order.status == "open"


@pytest.mark.parametrize(("fields", "is_offered"), [({"is_canceled": True}, False), ({}, True)])
def test_the_storefront_offers_to_book_an_order_that_is_being_paid_unless_it_is_canceled(
    admin_client, admin_user, fields, is_offered
):
    order = storefront.Order.objects.create(owner=admin_user, items=[], amount=20_00, **fields)
    if is_offered:
        add_payment(order, intent="pi_1")
    assert (find_form(order) in admin_client.get(find_list(order), {"q": f"order {order.pk}"}).text) == is_offered


@every_app
@pytest.mark.parametrize("sent", ["", "unknown", "9" * 40, "\0"])
def test_a_form_for_nothing_leads_to_the_list_and_books_nothing(admin_client, settings, app, sent):
    settings.STRIPE_API_KEY = "sk_test_none"
    field = "payout" if app == "payouts" else "order"
    url, unpaid = f"/admin/{app}/payment/add/", f"/admin/{app}/{field}/?paid=no"
    assert admin_client.get(url, {field: sent}).url == unpaid
    page = admin_client.post(url, {field: sent, "received_amount": "20"}).text
    assert ("errorlist" in page, unpaid in page) == (True, True)


def test_a_form_with_errors_shows_the_order_that_it_would_book(admin_client, admin_user):
    named, sent = (OrderFactory(amount=20_00) for _ in range(2))
    facts = admin_client.post(find_form(named), {"order": sent.pk}).context["facts"]
    assert dict(facts)["Order"] == sent.pk


def test_a_payout_that_a_task_pays_is_not_reported_as_booked(admin_client, admin_user):
    payment = add_payment(add_unpaid("payouts", admin_user), status="paid", reference="of-a-task")
    assert admin_client.get(f"/admin/payouts/payment/{payment.pk}/booked/").status_code == 404


def test_the_form_of_a_book_does_not_book_an_order_that_has_become_one_for_the_club(admin_client, admin_user):
    order = bookshop.place(admin_user.pk, "book")
    assert "paid_until" not in admin_client.get(find_form(order)).text
    bookshop.change_product(order.pk, "club")
    response = admin_client.post(find_form(order), {"order": order.pk, "received_amount": "15"})
    assert (list(response.context["adminform"].errors), order.status) == (["paid_until"], "open")


@pytest.mark.parametrize(("key", "is_offered"), [("", False), ("sk_test_none", True)])
def test_the_admin_offers_the_storefront_only_with_its_key(admin_client, settings, key, is_offered):
    settings.STRIPE_API_KEY = key
    assert ("/admin/storefront/" in admin_client.get("/admin/").text) == is_offered
