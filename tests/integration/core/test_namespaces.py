"""The namespace of derived keys."""

from hashlib import sha256

import pytest

from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import derive_key
from tests.support.payments.orders import by_order, sweep_now
from tests.support.timing.leases import let_leases_lapse

pytestmark = pytest.mark.wide


@pytest.mark.parametrize("by_sweeper", [True, False])
@pytest.mark.parametrize(("first", "later"), [(None, "staging"), ("staging", None), ("staging", "other")])
def test_an_operation_keeps_the_namespace_that_it_began_with(
    transactional_db, no_operations, settings, first, later, by_sweeper
):
    sent = []

    def send(key):
        sent.append(key)
        if len(sent) == 1:
            raise TimeoutError

    @by_order
    def pay(op, order):
        op.call("authorise", send)
        op.call("capture", send)
        return op.finish(dict)

    settings.IDEMPOTENCY = {**settings.IDEMPOTENCY, "DERIVED_KEY_NAMESPACE": first}
    with pytest.raises(OutcomeUnknown):
        pay(7)
    settings.IDEMPOTENCY = {**settings.IDEMPOTENCY, "DERIVED_KEY_NAMESPACE": later}
    let_leases_lapse()
    if by_sweeper:
        sweep_now()

    assert pay(7).replayed is by_sweeper
    row = IdempotencyKey.objects.get()
    steps = ("authorise", "authorise", "capture")
    assert sent == [derive_key(row.scope, row.key, step, namespace=first) for step in steps]


def test_a_namespace_is_the_fifth_text_of_the_digest():
    texts = (b"django-idempotency derived key 1", b"a", b"b", b"c", b"staging")
    digest = sha256(b"".join(len(text).to_bytes(8, "big") + text for text in texts))
    assert derive_key("a", "b", "c", namespace="staging", hexadecimal=True) == digest.hexdigest()


def test_derive_key_does_not_read_the_setting(settings):
    settings.IDEMPOTENCY = {"DERIVED_KEY_NAMESPACE": "staging"}
    assert derive_key("a", "b", "c") == "2852c602-8983-88a6-a705-a7aa368dd164"


def test_an_empty_namespace_is_refused():
    with pytest.raises(ValueError, match="namespace that is not empty"):
        derive_key("a", "b", "c", namespace="")
