"""Run an action in a fork that is killed at a failpoint."""

import os
import warnings

from django.db import connections

from django_idempotency import failpoints


def run_and_kill(action, point, alias):
    connections[alias].close()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # of a fork beside the thread that renews leases
        child = os.fork()
    if not child:
        try:
            failpoints.arm(f"{point}:kill")
            action()
        finally:
            os._exit(0)
    os.waitpid(child, 0)
