"""Records depend on the digest of a call, so neither this package nor its JSON library may change it."""

from datetime import datetime
from decimal import Decimal
from hashlib import sha256
from inspect import Signature

from django_idempotency import FingerprintRules
from django_idempotency.core.spellings import ComparedCall


def test_the_digest_of_a_call_is_the_hash_of_the_hashes_of_its_sorted_arguments():
    arguments = {
        "order": {"total": Decimal("1.50"), "at": datetime.fromisoformat("2026-01-01T02:00+01:00"), "by": "Zoë"},
        "numbers": (1, 1.0, 0.00001, 1e-7, 1e15, 1e22, 0.1 + 0.2),
    }
    texts = [
        '["numbers",[1,1.0,0.00001,1e-7,1000000000000000.0,10000000000000000000000,0.30000000000000004]]',
        '["order",{"at":"2026-01-01T01:00:00+00:00","by":"Zoë","total":"1.5"}]',
    ]
    hashes = [sha256(text.encode()).digest() for text in texts]
    assert ComparedCall(arguments, Signature(), FingerprintRules()).digest == sha256(b"".join(hashes)).digest()
