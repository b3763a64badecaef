"""What the shop has done, in a table that outlives its workers."""

import os
import signal
import sys
from uuid import uuid4

from django.db import connection

TABLE = "CREATE TABLE shop_effect (intent text, step text, detail text)"

# These name a step. They are not in os.environ, because a change to it can crash a thread that is just connecting.
pauses_in = ""
dies_in = ""


def note(intent, step, detail=None):
    """Write an effect down and return its detail, by default one that no second run would repeat."""
    detail = detail or uuid4().hex
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO shop_effect VALUES (%s, %s, %s)", [intent, step, detail])
    if dies_in == step:
        os.kill(os.getpid(), signal.SIGKILL)
    if pauses_in == step:
        print('{"result": "paused"}', file=sys.__stdout__, flush=True)
        sys.stdin.readline()
    return detail


def of(intent):
    """Return the details of each step."""
    steps: dict[str, list[str]] = {}
    with connection.cursor() as cursor:
        cursor.execute("SELECT step, detail FROM shop_effect WHERE intent = %s", [intent])
        for step, detail in cursor.fetchall():
            steps.setdefault(step, []).append(detail)
    return steps
