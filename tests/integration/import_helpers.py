"""What the tests of importing the public names share."""

from tests.support.repository.releases import ROOT

REFERENCE = (ROOT / "docs/reference/api.md").read_text(encoding="utf-8")

SET_UP = """
import sys, django, django_idempotency
from django.conf import settings
settings.configure(INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"])
django.setup()
"""
