"""The form and the pages of the shops in these tests."""

import re
from datetime import timedelta

from django import forms
from django.db.models import F

from django_idempotency.models import IdempotencyKey

FIRST_KEY = "key-of-the-first-page"

FOOTER = '{% load idempotency %}<form action="/newsletter/">{% idempotency_key %}</form>'

TEMPLATES = {
    "page.html": "{% load idempotency %}<form>{% idempotency_key %}{{ form.errors }}</form>",
    "fragment.html": "{{ form.errors }}",
    "sold_out.html": "Sold out" + FOOTER,
    "thanks.html": "Thank you",
}


class OrderForm(forms.Form):
    name = forms.RegexField("^right")


def read_keys(response):
    return re.findall(r'name="_idempotency_key" value="([^"]+)"', response.text)


def read_key(response):
    return next(iter(read_keys(response)), None)


def let_seconds_pass(seconds):
    """A test cannot move the clock of the database, so the seals move into the past."""
    IdempotencyKey.objects.update(sealed_at=F("sealed_at") - timedelta(seconds=seconds))
