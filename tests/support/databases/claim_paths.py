"""Choose whether claims and seals on PostgreSQL use the SQL functions or plain statements.

The package chooses by the age of a session, which in tests depends on their order.
"""

import os
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from django_idempotency.storage.new_connections import NewConnectionStore

VARIABLE = "IDEMPOTENCY_TEST_PATH"
SWITCH = "IDEMPOTENCY_TEST_PATH_FILE"
PATHS = ("functions", "plain")
SCENARIOS = Path(__file__).parents[2] / "acceptance" / "scenarios"

_CHOICES = {"functions": lambda *_: False, "plain": lambda *_: True, "automatic": NewConnectionStore._is_new}


def taking(path):
    if path not in _CHOICES:
        raise ValueError(f"{VARIABLE} must be one of {', '.join(_CHOICES)}, and not {path!r}.")
    return patch.object(NewConnectionStore, "_is_new", _CHOICES[path])


def path_of_run(default="functions"):
    return os.environ.get(VARIABLE) or default


def path_of_test(file, tier):
    """The tier quick runs the scenarios as a default project does, so that the README's command covers both paths.

    Later tiers keep to one path, because CI runs them once on each.
    """
    is_plain = tier == "quick" and file.is_relative_to(SCENARIOS)
    return path_of_run(default="plain" if is_plain else "functions")


def on(*paths):
    """Mark a test to run on each of these paths, whatever that of the run is."""
    import pytest  # Servers import this module too.

    return pytest.mark.parametrize("claim_path", paths, indirect=True)


def on_both():
    return on(*PATHS)


class Switch:
    """Changes the path of a running server, whose variable ``SWITCH`` names ``file``. A second server takes seconds."""

    def __init__(self, file):
        self.file = file
        file.write_text(path_of_run(default="automatic"))

    @contextmanager
    def taking(self, path):
        before = self.file.read_text()
        self.file.write_text(path)
        yield
        self.file.write_text(before)


def choose_in_server():
    if SWITCH not in os.environ:
        taking(path_of_run(default="automatic")).start()
        return

    def is_new(store, connection):
        path = Path(os.environ[SWITCH]).read_text(encoding="ascii")
        return _CHOICES[path](store, connection)

    NewConnectionStore._is_new = is_new
