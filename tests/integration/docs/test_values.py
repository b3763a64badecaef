"""Objects of other packages as they are stored. An operation gets one too."""

from decimal import Decimal
from unittest.mock import Mock

import pytest

from django_idempotency.core.values.codec import as_stored
from django_idempotency.operations import operation
from django_idempotency.testing import recover_operations, run_operation

stripe = pytest.importorskip("stripe")

pytestmark = pytest.mark.full


def test_a_subscription_keeps_its_items_and_their_decimals():
    price = {"object": "price", "unit_amount_decimal": Decimal("0.30")}
    sent = {"id": "sub_1", "items": {"object": "list", "data": [{"object": "subscription_item", "price": price}]}}
    assert as_stored(stripe.Subscription.construct_from(sent, "sk_test_none"), "it") == sent


def test_an_operation_gets_a_decimal_and_a_dictionary_after_a_lost_answer(db, no_operations):
    draft = stripe.Invoice.construct_from({"id": "in_1"}, "sk_test_none")
    accounting = Mock(**{"create_draft.side_effect": [TimeoutError, draft]})

    @operation("shop.draft_invoice", downstream_takes_keys=True)
    def draft_invoice(op, *, amount):
        filed = op.call("draft", lambda key: accounting.create_draft(amount, key=key, timeout=op.call_timeout))
        return op.finish(lambda: (filed["id"], amount))

    with pytest.raises(TimeoutError):
        run_operation(draft_invoice, amount=Decimal("35.10"))
    (answer,) = recover_operations()
    assert answer.data == ["in_1", Decimal("35.10")]


def test_a_pydantic_model_becomes_a_dictionary_with_its_decimals():
    pydantic = pytest.importorskip("pydantic")
    model = pydantic.create_model("Fee", fee=(Decimal, ...), url=(pydantic.HttpUrl, ...))
    sent = {"fee": Decimal("0.30"), "url": "https://shop.example/"}
    assert as_stored(model(**sent), "it") == sent
