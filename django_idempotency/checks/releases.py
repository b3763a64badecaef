"""Check whether the installed releases of other packages have what this package needs of them."""

from collections.abc import Iterator

from django.core.checks import CheckMessage

from ..check_ids import build_message
from ..claims.queue_calls import missing_methods


def check_queue_methods() -> Iterator[CheckMessage]:
    """Check only the queue libraries that are imported, because importing another could set up an unused broker."""
    if missing_methods:
        yield build_message(
            "E089",
            f"A task queue lacks {', '.join(sorted(missing_methods))}, so its tasks could be sent before the commit, "
            "or a view could wait for a task that is not sent yet.",
            "Upgrade the queue's package and this one. If both are the latest, use the queue's previous release.",
        )
