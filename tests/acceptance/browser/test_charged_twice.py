"""From a customer's name to what has happened. ``IDEMPOTENCY_SCREENSHOTS=1`` takes the picture of the guide anew."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from django.db.models import F
from django.test import Client, override_settings

from django_idempotency.models import IdempotencyKey
from example_project.payments import services
from example_project.payments.models import Account
from tests.support.payments.bank import Bank

from .dashboard_helpers import LIST, renew_picture

pytestmark = pytest.mark.django_db


@pytest.fixture(scope="module", autouse=True)
def customers(filled):
    key = uuid4()
    pay("rita", 7001, [(key, 500), (key, 500)])
    first = uuid4()
    pay("tom", 7002, [(first, 500), (uuid4(), 500)])
    IdempotencyKey.objects.filter(key=str(first)).update(claimed_at=F("claimed_at") - timedelta(seconds=8))
    pay_with_two_tokens(User.objects.create_user("dora", id=7003))


def pay_with_two_tokens(user):
    account = Account.objects.create(owner=user, currency="EUR", name=user.username)
    client = Client()
    client.force_login(user)
    with Bank() as bank, override_settings(PROCESSOR_URL=f"http://{bank.address}"):
        bank.paid = "succeeded"
        for token in ("tok_1", "tok_2"):
            body = {"account": str(account.pk), "amount": 500, "currency": "EUR", "card": token}
            headers = {"Idempotency-Key": str(uuid4())}
            assert client.post("/api/card-payments/", body, "application/json", headers=headers).status_code == 201
    first, second = IdempotencyKey.objects.filter(scope__startswith=f"auth.user:{user.pk} ").order_by("claimed_at")
    IdempotencyKey.objects.filter(pk=first.pk).update(claimed_at=second.claimed_at - timedelta(seconds=5))


def pay(name, user_id, keys_and_amounts):
    user = User.objects.create_user(name, id=user_id)
    account = Account.objects.create(owner=user, currency="EUR", name=name)
    services.deposit(account, 5000)
    client = Client()
    client.force_login(user)
    for key, amount in keys_and_amounts:
        body = {"account": str(account.pk), "amount": amount, "currency": "EUR"}
        response = client.post("/api/charges/", body, "application/json", headers={"Idempotency-Key": str(key)})
        assert response.status_code == 201


def search(browser, name):
    """Return what each row says of repeats. It takes one click."""
    browser.open(LIST)
    browser.one("#finder-customer").send_keys(name)
    browser.follow(browser.one(".idempotency-finder [type=submit]"))
    return [cell.text for cell in browser.all(".idempotency-found td:last-child")]


def test_a_payment_and_its_replay_are_one_row(browser):
    assert search(browser, "rita") == ["none found"]
    browser.follow(browser.one(".idempotency-found th a"))
    assert browser.one("#verdict").text == "Done once"


def test_the_same_payment_under_two_keys_is_marked_and_may_have_been_meant(browser):
    latest, first = search(browser, "tom")
    assert latest.endswith("s earlier, the same request")
    assert first.endswith("s later, the same request")
    browser.follow(browser.one(".idempotency-found th a"))
    assert "Equal requests can be meant" in browser.one("[aria-labelledby=repeats]").text
    assert browser.one("#verdict").text == "Sent again under another key"


def test_two_payments_with_different_card_tokens_lead_from_one_key_to_the_other(browser, tmp_path):
    latest, first = search(browser, "dora")
    assert latest.endswith("5 s earlier")
    assert first.endswith("5 s later")
    assert browser.barriers("#content-main") == []
    browser.picture(tmp_path / "list.png", height=500)
    other = browser.all(".idempotency-found th a")[1].get_attribute("href")
    browser.follow(browser.one(".idempotency-found th a"))
    assert "5 s earlier" in browser.one("[aria-labelledby=repeats]").text
    browser.follow(browser.one("[aria-labelledby=repeats] a"))
    assert other.endswith(browser.path)
    assert "5 s later" in browser.one("[aria-labelledby=repeats]").text
    assert browser.one("#verdict").text == "Another request is close in time"
    renew_picture(browser, "charged-twice.png", width=1100, height=600)


def test_the_requests_of_a_customer_fit_a_telephone(browser):
    browser.resize(375, 900)
    search(browser, "tom")
    assert browser.ask("return document.documentElement.scrollWidth") <= 375


@pytest.mark.parametrize("page", ["find/", "dashboard/"])
def test_the_breadcrumbs_of_our_pages_look_like_those_of_the_admin(browser, page):
    def read_style(path):
        browser.open(path)
        crumbs = browser.one(".breadcrumbs")
        return [crumbs.tag_name, *map(crumbs.value_of_css_property, ("background-color", "padding-left", "height"))]

    assert read_style(f"{LIST}{page}") == read_style("/admin/auth/user/")
