"""The views of the guide to forms, as they are printed there, for a visitor who clicks twice."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import Group, User
from django.contrib.messages import get_messages
from django.forms import modelform_factory
from django.http import HttpResponse
from django.urls import path

from tests.support.repository.recipes import run_recipe

from .site import REPLAYED, effect, rows

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed")]

OrderForm = modelform_factory(Group, fields=["name"])


@pytest.fixture
def click(site, templates):
    """Send the form of one page, which always has the same key."""
    templates["order.html"] = "{{ form.errors }}"
    site.urlpatterns.append(path("thanks/", lambda request: HttpResponse(), name="thanks"))
    return lambda **fields: site.client("ann").post("/things/", {"_idempotency_key": "of-the-page", **fields})


def assert_lead_to(location, first, second):
    assert first["Location"] == second["Location"] == location
    assert (REPLAYED in first, REPLAYED in second) == (False, True)


def test_a_corrected_form_orders_once(site, click):
    site.add(run_recipe("forms.md", "def order", OrderForm=OrderForm).order)
    assert b"required" in click(name="").content
    assert_lead_to("/thanks/", click(name="tea"), click(name="tea"))
    assert Group.objects.count() == 1


def test_whoever_adds_the_missing_address_orders_from_the_same_page(site, click, monkeypatch):
    monkeypatch.setattr(User, "address", "", raising=False)
    site.add(run_recipe("forms.md", "request.user.address", place_order=lambda request: effect()).checkout)
    assert click()["Location"] == "/address/"
    User.address = "1 High Street"
    assert_lead_to("/thanks/", click(), click())
    assert rows() == 1


def test_the_second_click_gets_a_message_of_its_own(site, click):
    order = run_recipe("forms.md", "def order", OrderForm=OrderForm).order
    site.add(run_recipe("forms.md", "def told_again").told_again(order))
    told = [[str(message) for message in get_messages(click(name="tea").wsgi_request)] for _ in range(2)]
    assert told == [[], ["Your order was placed once."]]
