"""Run a script in a new interpreter."""

import os
import subprocess
import sys


def python(script, **environment):
    """Run in a process of its own, without settings."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("DJANGO_", "DATABASE_"))}
    return subprocess.run(
        [sys.executable, "-W", "error", "-c", script],
        env=kept | environment,
        capture_output=True,
        text=True,
        check=False,
    )
