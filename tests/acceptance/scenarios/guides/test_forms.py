"""The views of the guide to forms, for a visitor who clicks twice."""

from functools import wraps

import pytest
from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import Group, User
from django.contrib.messages import get_messages
from django.forms import modelform_factory
from django.http import HttpResponse, HttpResponseRedirect
from django.shortcuts import redirect, render
from django.urls import path, reverse
from django.views.decorators.http import require_POST

from django_idempotency import Decision, OutcomeRules
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from tests.acceptance.scenarios.site import REPLAYED, effect, rows
from tests.support.repository.recipes import run_recipe

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed")]

OrderForm = modelform_factory(Group, fields=["name"])


def order_of_guide():
    of_django = {"login_required": login_required, "redirect": redirect, "render": render}
    return run_recipe("forms.md", "def order", OrderForm=OrderForm, **of_django).order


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
    site.add(order_of_guide())
    assert b"required" in click(name="").content
    assert_lead_to("/thanks/", click(name="tea"), click(name="tea"))
    assert Group.objects.count() == 1


@login_required
@require_POST
@idempotent_view(key=from_form, outcomes=OutcomeRules(by_status={303: Decision.RELEASE}))
def checkout(request):
    if not request.user.address:
        return HttpResponseRedirect("/address/", status=303)
    effect()
    return redirect("thanks")  # with status 302


def test_whoever_adds_the_missing_address_orders_from_the_same_page(site, click, monkeypatch):
    monkeypatch.setattr(User, "address", "", raising=False)
    site.add(checkout)
    assert click()["Location"] == "/address/"
    User.address = "1 High Street"
    assert_lead_to("/thanks/", click(), click())
    assert rows() == 1


def told_again(protected):
    @wraps(protected)
    def view(request, *args, **kwargs):
        response = protected(request, *args, **kwargs)
        # The first response may also have been a refusal.
        if "Idempotent-Replayed" in response and response.get("Location") == reverse("thanks"):
            messages.success(request, "Your order was placed once.")
        return response

    return view


def test_the_second_click_gets_a_message_of_its_own(site, click):
    order = order_of_guide()
    site.add(told_again(order))
    told = [[str(message) for message in get_messages(click(name="tea").wsgi_request)] for _ in range(2)]
    assert told == [[], ["Your order was placed once."]]
