"""List the endpoints of a project, by the function and by the command."""

from io import StringIO

from django.core.management import call_command
from django.core.management.base import CommandError

from django_idempotency.urls.discovery.endpoints import find_endpoints


def listed(*, protected):
    return [f"{each.method} {each.url}" for each in find_endpoints() if each.is_protected is protected]


def command(*arguments):
    """What it prints, and its exit status."""
    out = StringIO()
    try:
        call_command("idempotency", "endpoints", *arguments, stdout=out)
    except CommandError as error:
        return out.getvalue(), error.returncode
    return out.getvalue(), 0
