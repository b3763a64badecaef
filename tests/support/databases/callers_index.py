"""PostgreSQL: build the optional index on the callers, with the manual's statements as they are printed."""

import os
import re
import subprocess
from pathlib import Path

from example_project.demo.postgres import chosen_version, find_binaries

PAGE = Path(__file__).resolve().parents[3] / "docs" / "how-to" / "support.md"


def read_statements():
    (statements,) = re.findall(r"```psql\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
    return statements


def start_building(settings):
    """Return a running ``psql``. ``settings`` is the ``settings_dict`` of a connection."""
    names = {"PGHOST": "HOST", "PGPORT": "PORT", "PGUSER": "USER", "PGPASSWORD": "PASSWORD", "PGDATABASE": "NAME"}
    environment = os.environ | {variable: str(settings[name]) for variable, name in names.items() if settings[name]}
    environment["PGOPTIONS"] = settings["OPTIONS"].get("options", "")
    psql = subprocess.Popen(
        [find_binaries(chosen_version()) / "psql", "--no-psqlrc", "-f", "-"],
        stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, env=environment, text=True,
    )  # fmt: skip
    psql.stdin.write(read_statements())
    psql.stdin.flush()
    return psql


def build_index(settings):
    psql = start_building(settings)
    _, errors = psql.communicate(timeout=3600)
    assert psql.returncode == 0, errors
