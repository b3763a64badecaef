"""A recorded page does not repeat the secrets that were typed into its form."""

import json
from io import StringIO
from urllib.parse import urlencode

import pytest
from django import forms
from django.core.management import call_command
from django.http import HttpResponse, QueryDict
from django.shortcuts import render
from django.template.response import TemplateResponse
from django.views.decorators.debug import sensitive_post_parameters

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from django_idempotency.models import IdempotencyKey
from tests.acceptance.scenarios.site import KEY, REPLAYED, records

from .pages import FIRST_KEY, OrderForm, read_key

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide

CARD, CODE = "4242424242424242", "code-737"


class CardForm(OrderForm):
    pan = forms.CharField()
    check = forms.CharField(widget=forms.Textarea)


@pytest.fixture
def pay(templates):
    templates["pay.html"] = "{% load idempotency %}<form>{% idempotency_key %}{{ form }}</form>"

    def pay(request, show=render):
        form = CardForm(request.POST)
        form.is_valid()
        return show(request, "pay.html", {"form": form})

    return pay


@pytest.mark.parametrize("mode", ["atomic", *(pytest.param(each, marks=wide) for each in ("at_most_once", "phased"))])
@pytest.mark.parametrize("show", [render, pytest.param(TemplateResponse, marks=wide)])
def test_a_card_beside_a_typo_is_not_stored(site, pay, click, mode, show):
    protected = idempotent_view(key=from_form, mode=mode, endpoint="pay")(lambda request: pay(request, show))
    site.add(sensitive_post_parameters("pan", "check")(protected))
    first, again = (click("a typo", pan=CARD, check=CODE) for _ in range(2))
    assert [each in first.text for each in (CARD, CODE)] == [True, True]
    assert (REPLAYED in again, read_key(again)) == (True, read_key(first))
    shown = StringIO()
    call_command("idempotency", "show", str(IdempotencyKey.objects.get().pk), "--body", stdout=shown)
    for text in (again.text, shown.getvalue()):
        assert [each in text for each in ("a typo", CARD, CODE)] == [True, False, False]


@pytest.fixture
def replay(site):
    """Return the replay of a page that answers these fields. Its key is in the header."""

    def replay(page, fields, marked=None, content_type="text/html"):
        view = idempotent_view(endpoint="page")(lambda request: HttpResponse(request.POST and page, content_type))
        site.add(view if marked is None else sensitive_post_parameters(*marked)(view))
        first, again = (site.client("ann").post("/things/", fields, headers={KEY: "a-key"}) for _ in range(2))
        assert (first.text, REPLAYED in again) == (page, True)
        return again.text

    return replay


@wide
def test_each_kind_of_secret_is_emptied(replay, case):
    for name, page, emptied in [
        ("word", '<input type="PASSWORD" name="word" value="x">', '<input type="PASSWORD" name="word">'),
        ("cvc", "<INPUT VALUE=x name=cvc required>", "<INPUT name=cvc required>"),
        ("card-number", "<input name='card-number'\n value = 'x y'/>", "<input name='card-number'/>"),
        ("pay-0-card_number", '<input name="pay-0-card_number" value="x">', '<input name="pay-0-card_number">'),
        ("card[number]", '<input name="card&#91;number]" value="x">', '<input name="card&#91;number]">'),
        ("pin", '<input x-show="a > b" name="pin" value="x">', '<input x-show="a > b" name="pin">'),
        ("pin", '<input title="a value=1" name="pin" value="x">', '<input title="a value=1" name="pin">'),
        ("pin", '<!-- <input name="pin" value="x"> -->', '<!-- <input name="pin"> -->'),
        ("pin", '<textarea name="pin">\nx < y</textarea>.', '<textarea name="pin"></textarea>.'),
    ]:
        with case(page):
            assert replay(page, {name: ["x", ""]}) == emptied


@wide
def test_the_rest_of_a_page_stays(replay, case):
    for fields, page in [
        ({"cvc": "737"}, '<input type="hidden" name="cvc" value="737">'),  # A preview hands it on to the order.
        ({"cvc": "737"}, '<input readonly name="cvc" value="737">'),
        ({"pin": "on"}, '<input type="checkbox" name="pin" value="on"><input type="radio" name="pin" value="on">'),
        ({"pin": "1"}, '<select name="pin"><option value="1" selected></select>'),
        ({"pin": "1250"}, '<input name="amount" value="1250"> for 1250'),
        ({"pin": ""}, '<input name="pin" value="made by the server">'),
        ({"cvc_check": "x"}, '<input name="cvc_check" value="x">'),
    ]:
        with case(page):
            assert replay(page, fields | {"amount": "1250"}) == page


@wide
def test_a_bare_mark_empties_each_typed_field(replay):
    page = '<input name="name" value="Ann"><input type="hidden" name="cart" value="7"><input name="q" value="tea">'
    assert replay(page, {"name": "Ann", "cart": 7}, marked=()) == page.replace(' value="Ann"', "")


@wide
def test_a_response_that_is_no_page_stays(replay):
    page = '<input name="pin" value="x">'
    assert replay(page, {"pin": "x"}, content_type="text/plain") == page


@wide
@pytest.mark.parametrize(
    ("content_type", "encode", "parse"),
    [("application/x-www-form-urlencoded", urlencode, QueryDict), ("application/json", json.dumps, json.loads)],
)
def test_the_secret_of_a_body_that_the_view_parses_is_emptied(site, content_type, encode, parse):
    @idempotent_view(key=from_form, endpoint="change")
    def change(request):
        return HttpResponse(f'<input name="pin" value="{parse(request.body)["pin"]}">')

    site.add(change)
    body = encode({"_idempotency_key": FIRST_KEY, "pin": "1234"})
    pages = [site.client("ann").patch("/things/", body, content_type).text for _ in range(2)]
    assert pages == ['<input name="pin" value="1234">', '<input name="pin">']


@wide
def test_no_page_is_recorded_for_a_request_without_a_key(site, pay):
    site.add(idempotent_view(key=from_form, mode="phased", required=False, endpoint="pay")(pay))
    response = site.client("ann").post("/things/", {"name": "a typo", "pan": CARD})
    assert (response.status_code, records()) == (200, 0)
