"""Check whether the installed releases of other packages have what this package needs of them."""

from collections.abc import Iterator

import django
from django.core.checks import CheckMessage

from ..check_ids import build_message
from ..claims.queue_calls import missing_methods
from ..internals.django.proofs import prove_names

TESTED_DJANGO = (6, 1)
"""For a newer Django, a check warns. With an upper bound in pyproject.toml, pip would install an older release of
this package instead, which has no such bound."""


def check_django(**_: object) -> list[CheckMessage]:
    """Only warn, because an error would stop ``migrate`` and the tests, but no request."""
    prove_names()
    if django.VERSION[:2] <= TESTED_DJANGO:
        return []
    message = f"django-idempotency relies on Django's internals, and is not tested with Django {django.__version__}."
    hint = "Upgrade django-idempotency. If you have its latest release, run your tests with IDEMPOTENCY_REHEARSE=1."
    return [build_message("W099", message, hint)]


def check_queue_methods() -> Iterator[CheckMessage]:
    """Check only the queue libraries that are imported, because importing another could set up an unused broker."""
    if missing_methods:
        yield build_message(
            "E089",
            f"A task queue lacks {', '.join(sorted(missing_methods))}, so its tasks could be sent before the commit, "
            "or a view could wait for a task that is not sent yet.",
            "Upgrade the queue's package and this one. If both are the latest, use the queue's previous release.",
        )
