"""The admin of the example's apps, with the settings of the demo, which has no Stripe."""

import pytest
from django.contrib.auth.models import Permission, User

from example_project.payments.factories import AccountFactory, SubscriptionFactory
from example_project.payments.models import Subscription
from example_project.payouts import models as payouts
from example_project.storefront import models as storefront
from tests.support.repository.walkthrough import REPOSITORY

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.mark.parametrize("app", ["bookshop", "storefront"])
@pytest.mark.parametrize("file", ["admin_lists.py", "money.py"])
def test_an_app_that_is_copied_alone_has_the_same_helpers_as_payments(app, file):
    original, copy = ((REPOSITORY / "example_project" / each / file).read_text("utf-8") for each in ("payments", app))
    assert copy == original.replace("payments/lists.css", f"{app}/lists.css")


@pytest.mark.parametrize("app", ["bookshop", "storefront", "payouts"])
@pytest.mark.parametrize("file", ["{}/booking_admin.py", "{0}/templates/{0}/booking.html"])
def test_an_app_that_is_copied_alone_books_as_payments_does(app, file):
    original, copy = (
        (REPOSITORY / "example_project" / file.format(each)).read_text("utf-8") for each in ("payments", app)
    )
    assert copy == original.replace("payments/booking.html", f"{app}/booking.html")


def test_without_stripe_the_storefront_says_why_it_books_no_transfer(admin_client, admin_user, settings):
    settings.STRIPE_API_KEY = ""
    order = storefront.Order.objects.create(owner=admin_user, items=[], amount=20_00)
    for form in ({}, {"order": order.pk, "received_amount": "20"}):
        assert "needs STRIPE_API_KEY" in admin_client.post("/admin/storefront/payment/add/", form).text
    assert order.status == "open"


@pytest.fixture
def payout():
    run, payee = payouts.Run.objects.create(name="january"), payouts.Payee.objects.create(pk=96, account="ann")
    return payouts.Payout.objects.create(run=run, payee=payee, amount=20_00)


@pytest.mark.parametrize(("reference", "advice"), [("", "booked already"), ("of-a-task", "Do not pay it by hand")])
def test_a_second_tab_is_told_not_to_pay_a_payout_only_if_a_task_pays_it(admin_client, payout, reference, advice):
    payouts.Payment.objects.create(payout=payout, amount=20_00, status="paid", reference=reference)
    response = admin_client.post("/admin/payouts/payment/add/", {"payout": payout.pk})
    (error,) = response.context["adminform"].errors["payout"]
    assert advice in error


def test_a_payout_is_found_by_whole_values_only(admin_client, payout):
    payouts.Payment.objects.create(payout=payout, amount=20_00, reference="transfer-7")
    found = dict.fromkeys(["96", "January", str(payout.pk), "transfer-7"], 1) | dict.fromkeys(["9", "7", "jan"], 0)
    lists = {text: admin_client.get("/admin/payouts/payment/", {"q": text}).context["cl"] for text in found}
    assert {text: each.result_count for text, each in lists.items()} == found


@pytest.mark.parametrize(
    ("currency", "typed", "amounts"),
    [
        ("EUR", "12,50", [12_50]),
        ("JPY", "1250", [1250]),
        *(("EUR", typed, []) for typed in ("", "0", "-1", "1,250", "12.50 USD")),
    ],
)
def test_a_subscription_is_entered_in_the_currency_of_its_account(admin_client, currency, typed, amounts):
    form = {"account": AccountFactory(currency=currency).pk, "monthly_amount": typed, "card": "good"}
    assert admin_client.post("/admin/payments/subscription/add/", form).status_code == (302 if amounts else 200)
    assert [each.amount for each in Subscription.objects.all()] == amounts


def test_a_subscription_without_an_account_gets_an_error(admin_client):
    response = admin_client.post("/admin/payments/subscription/add/", {"monthly_amount": "5", "card": "good"})
    assert list(response.context["adminform"].errors) == ["account"]


@pytest.mark.parametrize("permission", ["view_subscription", "change_subscription"])
def test_the_page_of_a_subscription_shows_its_amount_with_the_unit(client, permission):
    staff = User.objects.create(username="staff", is_staff=True)
    staff.user_permissions.add(Permission.objects.get(codename=permission, content_type__app_label="payments"))
    client.force_login(staff)
    page = client.get(f"/admin/payments/subscription/{SubscriptionFactory().pk}/change/").text
    assert ('value="10.00 EUR"' if permission == "change_subscription" else '"readonly">10.00 EUR<') in page
