"""Choose whether claims and seals on PostgreSQL use the SQL functions or plain statements.

The package chooses by the age of a session, which in tests depends on their order.
"""

import os
from unittest.mock import patch

from django_idempotency.storage.new_connections import NewConnectionStore

VARIABLE = "IDEMPOTENCY_TEST_PATH"
PATHS = ("functions", "plain")

_CHOICES = {"functions": lambda *_: False, "plain": lambda *_: True, "automatic": NewConnectionStore._is_new}


def taking(path):
    if path not in _CHOICES:
        raise ValueError(f"{VARIABLE} must be one of {', '.join(_CHOICES)}, and not {path!r}.")
    return patch.object(NewConnectionStore, "_is_new", _CHOICES[path])


def path_of_run(default="functions"):
    return os.environ.get(VARIABLE) or default


def on(*paths):
    """Mark a test to run on each of these paths, whatever that of the run is."""
    import pytest  # Servers import this module too.

    return pytest.mark.parametrize("claim_path", paths, indirect=True)
