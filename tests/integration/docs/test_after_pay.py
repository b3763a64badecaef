"""The view of docs/how-to/after-pay.md from which a page reads its order, as it is printed there."""

from __future__ import annotations

import sys

import pytest
from django.contrib.auth.models import User
from rest_framework.test import APIRequestFactory, force_authenticate

from example_project.payments import models
from tests.support.repository.recipes import run_recipe

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.fixture
def order(monkeypatch):
    monkeypatch.setitem(sys.modules, "shop.models", models)
    return models.Order.objects.create(owner=User.objects.create(username="ann"), amount=500)


def get(order, user):
    request = APIRequestFactory().get("/")
    force_authenticate(request, user)
    return run_recipe("after-pay.md", "def show_order", __package__="shop").show_order(request, pk=order.pk)


def test_the_page_can_tell_each_state_of_an_order_that_a_second_card_pays(order):
    orders = run_recipe("processors.md", "# shop/orders.py", __package__="shop")

    def read():
        return get(order, order.owner).data

    assert read() == {"status": "open", "amount": 500, "attempt": ""}
    orders.begin(order.pk, "first")
    assert read() == {"status": "paying", "amount": 500, "attempt": "first"}
    orders.reopen(order.pk, "first")
    assert read() == {"status": "open", "amount": 500, "attempt": "first"}
    orders.begin(order.pk, "second")
    orders.book(order.pk, "second", "pay_1")
    assert read() == {"status": "paid", "amount": 500, "attempt": "second"}


def test_only_its_owner_can_read_an_order(order):
    assert get(order, User.objects.create(username="bob")).status_code == 404
    assert get(order, None).status_code in (401, 403)


def test_no_cache_keeps_an_old_state_of_an_order(order):
    assert "no-store" in get(order, order.owner)["Cache-Control"]
