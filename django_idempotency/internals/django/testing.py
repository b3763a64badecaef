"""Whether a project's tests are running, and the transaction around each."""

import sys
from typing import Any

from django.db import transaction


def within_test_environment() -> bool:
    """Return ``True`` if a test runner has called ``setup_test_environment``, ``False`` otherwise.

    Its only public trace is ``mail.outbox``, which a server with the locmem backend has too.
    """
    utilities = sys.modules.get("django.test.utils")
    return utilities is not None and hasattr(utilities._TestState, "saved_data")


def atomic_of_test_case(alias: str) -> transaction.Atomic:
    """Return a block in which durable blocks and the calls of operations are allowed."""
    block: Any = transaction.atomic(using=alias)
    block._from_testcase = True
    return block  # type: ignore[no-any-return]
