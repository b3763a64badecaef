"""The money of django-money and py-moneyed as an argument, a parameter and a result."""

import sys

import moneyed
import pytest
from django.utils import translation
from djmoney.money import Money

from django_idempotency import register_type
from django_idempotency.core.errors import KeyReused
from django_idempotency.core.values.codec import as_stored, decode, encode
from django_idempotency.core.values.registry import UnknownType
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from tests.support.sending.values import answer_twice

pytestmark = pytest.mark.usefixtures("own_types")


PRICE = Money("1.50", "EUR")


@pytest.mark.parametrize("value", [Money("1.500", "KWD", decimal_places=3), moneyed.Money("1.50", "EUR"), moneyed.EUR])
def test_money_comes_back_without_a_registration(echo, value):
    for result in (echo(value), echo(value)):
        assert (type(result), repr(result), echo.runs) == (type(value), repr(value), 1)
        assert getattr(result, "decimal_places", None) == getattr(value, "decimal_places", None)


def test_money_is_compared_by_amount_and_currency(echo):
    assert (echo(PRICE), echo(Money("1.5", "EUR")), echo.runs) == (PRICE, PRICE, 1)
    with pytest.raises(KeyReused):
        echo(Money("1.50", "USD"))


@pytest.mark.usefixtures("committed")
def test_a_client_gets_amount_and_currency():
    assert answer_twice(PRICE) == [{"amount": "1.50", "currency": "EUR"}] * 2


@pytest.mark.usefixtures("committed")
def test_a_project_can_register_its_own_form_of_money():
    register_type(Money, "shop.money", encode=lambda it: [it.amount, it.currency], decode=lambda pair: Money(*pair))
    assert answer_twice(PRICE) == [["1.50", "EUR"]] * 2


def test_a_subclass_of_money_keeps_its_own_conversion():
    own = type("Price", (Money,), {"to_dict": lambda self: {"cents": 150}})
    assert as_stored(own("1.50", "EUR"), "it") == {"cents": 150}


def test_a_process_without_the_package_refuses_recorded_money(monkeypatch):
    encoded = encode(PRICE, "it")
    monkeypatch.setitem(sys.modules, "djmoney.money", None)
    with pytest.raises(UnknownType, match="Install"):
        decode(encoded)


@pytest.mark.django_db
def test_a_key_of_amount_and_currency_is_the_same_in_each_language():
    book = once(key="{price.amount}-{price.currency}", name="tests.by_amount")(lambda price: None)
    for language in ("de", "en"):
        with translation.override(language):
            book(PRICE)
    assert IdempotencyKey.objects.get().key == "1.5-EUR"


@pytest.mark.django_db
def test_the_text_of_money_is_refused_as_a_key_unless_such_keys_may_exist():
    book = once(key="{price}", name="tests.by_text")(lambda price: None)
    with pytest.raises(ValueError, match="depends on the language"):
        book(PRICE)
    register_type(Money, "shop.money", encode=lambda it: [it.amount, str(it.currency)], decode=lambda it: Money(*it))
    book(Money("1.50", "USD"))
    assert IdempotencyKey.objects.get().key == "$1.50"
