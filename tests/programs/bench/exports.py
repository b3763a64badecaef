"""How much memory ``reconcile --against`` takes for a large export of 25 columns, on Linux.

Each row has a key of its own, and no record accounts for any, so all of them stay in memory until the end.
"""

import argparse
import resource
import time
from contextlib import suppress
from io import StringIO
from tempfile import NamedTemporaryFile

from django.core.management import CommandError, call_command

from tests.support.payments.exports import make_stripe_export

from .command import run
from .report import table
from .screens import example_database


def report(options):
    payments = ((f"{number:08x}-0000-8000-8100-00000000000a", "Paid") for number in range(options.rows))
    out = StringIO()
    with NamedTemporaryFile("w", encoding="utf-8") as file:
        file.writelines(make_stripe_export(payments))
        file.flush()
        size = file.tell()
        began = time.process_time()
        with suppress(CommandError):
            call_command("idempotency", "reconcile", f"--against={file.name}", "--step=authorise", stdout=out)
        seconds = time.process_time() - began
    if not out.getvalue().startswith(f"0 of {options.rows} accounted for"):
        raise RuntimeError("The command has not read all rows.")
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
    row = (f"{options.rows:,}", f"{size / 1e6:.0f}", f"{peak / 1e6:.0f}", f"{seconds:.0f}")
    yield from table(("rows", "file, MB", "peak memory of the process, MB", "processor time, s"), [row])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.programs.bench.exports", description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000, help="rows of the export")
    run(parser, report, durable=False, settings="example_project.settings", within=example_database)
