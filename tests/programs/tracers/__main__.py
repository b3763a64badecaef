"""Run the tests of ``protect()`` and of SQL under a real tracer, which starts before Django as in production.

    python -m tests.programs.tracers ddtrace [OPTION_OF_PYTEST ...]

``tox -e tracers`` runs all. They have an environment of their own, because ddtrace would load into each run of pytest.
"""

import os
import sys

from .agents import AGENTS

# A developer's own settings would send the spans of tests to a real account.
for name in list(os.environ):
    if name.startswith(("DD_", "_DD_", "DATADOG_", "ELASTIC_APM_", "NEW_RELIC_", "OTEL_", "SENTRY_")):
        del os.environ[name]
os.environ.update(DJANGO_SETTINGS_MODULE="example_project.settings", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")

decorator, collector = AGENTS[sys.argv[1]]()

import pytest  # noqa: E402


class Fixtures:
    @pytest.fixture
    def traced(self):
        return decorator

    @pytest.fixture
    def collect_spans(self):
        return collector


options = ["-pdjango", "-pxdist", "-ptimeout", "-pno:cacheprovider", "-n0", "--tier=full", "-Wdefault"]
tests = ["tests/integration/urls", "tests/programs/tracers/spans.py", "tests/programs/tracers/statements.py"]
sys.exit(pytest.main([*options, *tests, *sys.argv[2:]], plugins=[Fixtures()]))
