"""From a customer's name to what has happened. ``IDEMPOTENCY_SCREENSHOTS=1`` takes the picture of the guide anew."""

import os
from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from django.db.models import F
from django.test import Client

from django_idempotency.models import IdempotencyKey
from example_project.payments import services
from example_project.payments.models import Account

from .test_dashboard import LIST, SCREENSHOTS, size_of_png

pytestmark = pytest.mark.django_db


@pytest.fixture(scope="module", autouse=True)
def customers(filled):
    key = uuid4()
    pay("rita", 7001, [(key, 500), (key, 500)])
    first = uuid4()
    pay("tom", 7002, [(first, 500), (uuid4(), 500)])
    IdempotencyKey.objects.filter(key=str(first)).update(claimed_at=F("claimed_at") - timedelta(seconds=8))
    pay("dora", 7003, [(uuid4(), 500), (uuid4(), 700)])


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
    assert search(browser, "rita") == ["no other row"]
    browser.follow(browser.one(".idempotency-found th a"))
    assert browser.one("#verdict").text == "Done once"


def test_two_different_payments_are_two_rows_that_do_not_name_each_other(browser):
    assert search(browser, "dora") == ["no other row", "no other row"]
    browser.follow(browser.one(".idempotency-found th a"))
    assert browser.one("#verdict").text == "Done once"
    assert not browser.all("#repeats")


def test_the_same_payment_under_two_keys_leads_from_one_key_to_the_other(browser, tmp_path):
    latest, first = search(browser, "tom")
    assert latest.endswith("s earlier")
    assert first.endswith("s later")
    assert browser.barriers("#content-main") == []
    browser.picture(tmp_path / "list.png", height=500)
    other = browser.all(".idempotency-found th a")[1].get_attribute("href")
    browser.follow(browser.one(".idempotency-found th a"))
    assert "may need a refund" in browser.one("[aria-labelledby=repeats]").text
    browser.follow(browser.one("[aria-labelledby=repeats] a"))
    assert other.endswith(browser.path)
    assert browser.one("#verdict").text == "Sent again under another key"

    published = SCREENSHOTS / "charged-twice.png"
    taken = published if os.environ.get("IDEMPOTENCY_SCREENSHOTS") else tmp_path / published.name
    browser.resize(1100, 900)
    browser.ask("document.querySelector('#main.shifted #toggle-nav-sidebar')?.click()")
    browser.picture(taken, height=600)
    assert size_of_png(published) == size_of_png(taken)


def test_the_requests_of_a_customer_fit_a_telephone(browser):
    browser.resize(375, 900)
    search(browser, "tom")
    assert browser.ask("return document.documentElement.scrollWidth") <= 375
