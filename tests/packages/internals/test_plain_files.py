"""A form has the same fingerprint and key, whether its plain files are taken out or Django's parser reads them."""

import random

import pytest
from django.test import RequestFactory

from django_idempotency import keys
from django_idempotency.http.bodies import multipart as parsing
from django_idempotency.http.bodies.reading import read_body
from django_idempotency.internals.django.plain_files import take_out_files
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


def test_taking_out_plain_files_changes_no_fingerprint(monkeypatch, settings):
    settings.DATA_UPLOAD_MAX_NUMBER_FILES = 4
    forms = [build_form(random.Random(seed)) for seed in range(600)]
    assert sum(bool(take_out_files(post(form), form[0])[1]) for form in forms) > 200
    bodies = [read_body(post(form)) for form in forms]
    monkeypatch.setattr(parsing, "_LARGEST_IN_MEMORY", 0)
    assert bodies == [read_body(post(form)) for form in forms]


def test_taking_out_plain_files_changes_no_key(monkeypatch):
    forms = [build_form(random.Random(seed)) for seed in range(600)]
    found = [find_key(form) for form in forms]
    monkeypatch.setattr(keys, "take_out_files", lambda request, chunk: (chunk, []))
    assert found == [find_key(form) for form in forms]
