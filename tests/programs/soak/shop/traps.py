"""Kills where they hurt. Under a light load, a kill at a random moment mostly meets an idle worker."""

import os
import signal
from contextlib import suppress

from django.conf import settings

IN_VIEWS = ("before COMMIT", "after COMMIT", "after the charge")
IN_TASKS = ("before a task's COMMIT", "after a task's COMMIT")


def pass_trap(name):
    """A trap is a file, and kills the one process that manages to remove it."""
    with suppress(FileNotFoundError):
        (settings.TRAPS / name).unlink()
        os.kill(os.getpid(), signal.SIGKILL)
