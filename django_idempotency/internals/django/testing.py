"""Whether a project's tests are running."""

import sys


def within_test_environment() -> bool:
    """Return ``True`` if a test runner has called ``setup_test_environment``, ``False`` otherwise.

    Its only public trace is ``mail.outbox``, which a server with the locmem backend has too.
    """
    utilities = sys.modules.get("django.test.utils")
    return utilities is not None and hasattr(utilities._TestState, "saved_data")
