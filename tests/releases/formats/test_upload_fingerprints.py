"""Generated uploads keep the fingerprints and keys that 5.0.0 gave them, because stored records have those."""

import hashlib
import random

import pytest
from django.test import RequestFactory

from django_idempotency import keys
from django_idempotency.core.fingerprint import Content, FingerprintRules, fingerprint
from django_idempotency.http.bodies.reading import read_body
from tests.support.sending.multipart import multipart

pytestmark = pytest.mark.wide

FIELDS = ["scan"] * 12 + ["form-0.file[1]", "", " scan", "größe", 'a"b']
NAMES = ["a.pdf"] * 20 + ["Scan (1).PNG", " a ", " ", "..", "", "ä.txt", "a;b", "a\\b", "<a>", "a" * 300]
TYPES = ["image/png"] * 20 + [
    "Text/Plain",
    "text/plain; charset=latin-1",
    "",
    "a/b\r\nContent-Transfer-Encoding: base64",
]
CONTENTS = [b"", b"\r", b"\n", b"\r\n", b"\r\n\r\n", b"--", b"AAAA", b"\r\n--edg", b"\xff" * 30_000]


def build_form(dice):
    contents = [b"".join(dice.choices(CONTENTS, k=2)) for _ in range(dice.randrange(6))]
    files = [(dice.choice(FIELDS), dice.choice(NAMES), dice.choice(TYPES), content) for content in contents]
    body, content_type = multipart([(keys.FORM_FIELD, "the-key")][: dice.randrange(4)], files, "edge")
    place = dice.randrange(len(body))
    faults = [body[:place], body[place:], body[:place] + b"--edge" + body[place:], body[:place] + body[place + 1 :]]
    return dice.choice([body] * 8 + faults), content_type


def post(form):
    return RequestFactory().generic("POST", "/", *form)


def find_key(form):
    try:
        return keys.from_form.find(post(form))
    except keys.FORM_ERRORS as error:
        return str(error)


def take_fingerprint(form):
    return fingerprint(Content("POST", "user:1", read_body(post(form))), FingerprintRules()).hex()


def digest_of_forms(read):
    found = [read(build_form(random.Random(seed))) for seed in range(600)]
    return hashlib.sha256(repr(found).encode()).hexdigest()[:32]


def test_uploads_have_the_fingerprints_of_5_0_0(settings):
    settings.DATA_UPLOAD_MAX_NUMBER_FILES = 4
    assert digest_of_forms(take_fingerprint) == "a51b7efd5278097d342f6c685df3c187"


def test_uploads_have_the_keys_of_5_0_0():
    assert digest_of_forms(find_key) == "03cf3433f6af3332b386f789d2b58732"


def test_a_file_that_django_drops_from_a_broken_form_is_not_compared():
    """5.0.0 compared it, so the retry of such a form gets 422 across the upgrade."""
    body, content_type = multipart([("note", "a")], [("scan", "a.pdf", "image/png", b"AAAA")], "edge")
    form = body.removesuffix(b"--\r\n"), content_type
    assert not post(form).FILES
    assert read_body(post(form)).files == ()
