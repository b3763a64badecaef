"""Run ``manage.py idempotency`` in this process."""

from io import StringIO

from django.core.management import call_command
from django.core.management.base import CommandError


def command(*arguments):
    """What it prints, and what it fails with."""
    out = StringIO()
    try:
        call_command("idempotency", *arguments, stdout=out, stderr=StringIO())
    except CommandError as failure:
        return out.getvalue(), failure
    return out.getvalue(), None
