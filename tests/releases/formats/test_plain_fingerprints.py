"""The fingerprints of storage formats 2 to 7. Any other bytes would answer the retry of a stored request with 422."""

import hashlib

import pytest

from django_idempotency.core.fingerprint import Content, FingerprintRules, JsonBody
from django_idempotency.formats.plain_fingerprints import plain_fingerprint, rewrite


def test_the_form_of_the_plain_scheme_never_changes():
    request = Content(
        "POST",
        "user:5",
        JsonBody(b'{"b":[1,1.0,null],"a":"\\ud800"}', (("", "application/json"),)),
        url_kwargs={"pk": "7"},
        query="b=1&a=%FF",
        headers=(("X-Tenant", "acme"), ("Accept", "*/*")),
    )
    body = hashlib.sha256(b'{"a":"\\ud800","b":[1,1.0,null]}').hexdigest()
    document = (
        f'{{"body":[[["","application/json"]],"json","{body}"],"handler":"","headers":{{"x-tenant":["acme"]}},'
        '"method":"POST","principal":"user:5","query":{"a":["\\u00ff"],"b":["1"]},"scheme":1,"url":{"pk":"7"}}'
    )
    digest = plain_fingerprint(request, FingerprintRules(headers=("X-Tenant",)))
    assert digest == hashlib.sha256(document.encode()).digest()


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        ("[1.50, 1e2, 0.00001, 1e16, -0, -0.0, NaN]", "[1.5,100.0,1e-05,1e+16,0,-0.0,NaN]"),
        ('{"a": 0.100000000000000000010}', '{"a":{"exact number":"0.10000000000000000001"}}'),
        ('{"a": 10e399, "b": 1}', '{"a":{"exact number":"1E+400"}}'),
        ('"é😀"', r'"\u00e9\ud83d\ude00"'),
    ],
)
def test_the_text_of_a_body_never_changes(raw, text):
    assert rewrite(raw.encode(), FingerprintRules(include=["a.id"])) == text.encode()


@pytest.mark.parametrize("raw", [b'{"a":1,"a":2}', b'{"exact number":"1.5"}', b"1e" + b"9" * 30])
def test_a_body_that_says_more_than_its_value_has_no_text(raw):
    with pytest.raises(ValueError, match=r"."):
        rewrite(raw, FingerprintRules())
