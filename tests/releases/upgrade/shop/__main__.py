"""A worker: each line of its input names a function of ``commands``, and is answered by a line of JSON."""

import json
import logging
import sys
import traceback
from contextlib import redirect_stdout

import django

logging.basicConfig(format="%(name)s %(levelname)s %(message)s")
django.setup()

from . import commands  # noqa: E402 - it imports models

for line in sys.stdin:
    name, arguments = json.loads(line)
    try:
        with redirect_stdout(sys.stderr):
            answer = {"result": getattr(commands, name)(**arguments)}
    except Exception, SystemExit:  # noqa: BLE001 - it fails one test, and the others still need the worker
        answer = {"error": traceback.format_exc()}
    print(json.dumps(answer, default=str), flush=True)
