"""PostgreSQL: build the optional index on the callers, with the manual's statements as they are printed."""

import os
import re
import subprocess
from pathlib import Path

from example_project.demo.postgres import chosen_version, find_binaries

PAGE = Path(__file__).resolve().parents[3] / "docs" / "how-to" / "support.md"


def read_statements(*, is_flat=False):
    blocks = re.findall(r"```p?sql\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
    partitioned, flat = (block for block in blocks if "idempotency_key_callers" in block)
    return flat if is_flat else partitioned


def start_building(settings, *, is_flat=False):
    """Return a running ``psql``. ``settings`` is the ``settings_dict`` of a connection."""
    names = {"PGHOST": "HOST", "PGPORT": "PORT", "PGUSER": "USER", "PGPASSWORD": "PASSWORD", "PGDATABASE": "NAME"}
    environment = os.environ | {variable: str(settings[name]) for variable, name in names.items() if settings[name]}
    environment["PGOPTIONS"] = settings["OPTIONS"].get("options", "")
    psql = subprocess.Popen(
        [find_binaries(chosen_version()) / "psql", "--no-psqlrc", "-f", "-"],
        stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, env=environment, text=True,
    )  # fmt: skip
    psql.stdin.write(read_statements(is_flat=is_flat))
    psql.stdin.flush()
    return psql


def build_index(settings, *, is_flat=False):
    psql = start_building(settings, is_flat=is_flat)
    _, errors = psql.communicate(timeout=3600)
    assert psql.returncode == 0, errors
