"""Run the scenarios of ``ledger.py``, each in a process of its own."""

import json
import os
import subprocess
import sys

import psycopg

FLAWLESS = {"doubled": [], "lost": 0, "changed": 0, "stuck": 0}
REFUSED_THEN_ANSWERED = [[409] * 3, [200] * 3]
SWEPT_THEN_PRUNED = [
    {"atomic-upkeep": "sealed", "phased-upkeep": "in_flight"},
    {"atomic-upkeep": "sealed", "phased-upkeep": "sealed"},
    {"phased-upkeep": "sealed"},
]


def execute(url, statement, arguments=None):
    with psycopg.connect(url, autocommit=True) as session:
        session.execute(statement, arguments)


class Ledger:
    def __init__(self, url, schema="public", **settings):
        self.url, self.schema, self.settings = url, schema, settings

    def run(self, scenario):
        variables = {
            "DATABASE_URL": self.url,
            "PGOPTIONS": f"-c search_path={self.schema}",
            "SETTINGS": json.dumps(self.settings),
        }
        command = [sys.executable, "-m", "tests.acceptance.clusters.ledger", scenario]
        done = subprocess.run(
            command, env=os.environ | variables, capture_output=True, check=False, text=True, timeout=300
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout.splitlines()[-1])
