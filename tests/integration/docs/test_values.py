"""Objects of other packages as they are stored. The payment of the guide is in tests/packages/extras/test_stripe.py."""

from decimal import Decimal

import pytest

from django_idempotency.core.values.codec import as_stored

stripe = pytest.importorskip("stripe")

pytestmark = pytest.mark.full


def test_a_subscription_keeps_its_items_and_their_decimals():
    price = {"object": "price", "unit_amount_decimal": Decimal("0.30")}
    sent = {"id": "sub_1", "items": {"object": "list", "data": [{"object": "subscription_item", "price": price}]}}
    assert as_stored(stripe.Subscription.construct_from(sent, "sk_test_none"), "it") == sent


def test_a_pydantic_model_becomes_a_dictionary_with_its_decimals():
    pydantic = pytest.importorskip("pydantic")
    model = pydantic.create_model("Fee", fee=(Decimal, ...), url=(pydantic.HttpUrl, ...))
    sent = {"fee": Decimal("0.30"), "url": "https://shop.example/"}
    assert as_stored(model(**sent), "it") == sent
