"""A small version of ``python -m tests.programs.outage``."""

import shutil
import subprocess
import sys

import pytest
from django.db import connection

from tests.programs.outage.shop import PROGRAMS
from tests.programs.soak.processes import PATH
from tests.support.repository.releases import ROOT


@pytest.mark.timeout(1500)
@pytest.mark.skipif(connection.vendor != "postgresql", reason="needs PostgreSQL")
@pytest.mark.skipif(not all(shutil.which(each, path=PATH) for each in PROGRAMS), reason=f"needs {PROGRAMS}")
def test_each_payment_is_charged_and_booked_once_after_the_outage_of_a_bank():
    pytest.importorskip("redis")
    subprocess.run([sys.executable, "-m", "tests.programs.outage", "--payments=200"], cwd=ROOT, check=True)
