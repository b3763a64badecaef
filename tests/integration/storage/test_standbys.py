"""A hot standby of PostgreSQL, as somebody's settings may name it in the place of its primary."""

import pytest

from example_project.demo.postgres import PostgresServer
from tests.support.processes.hot_standby import manage, standby_of

pytestmark = pytest.mark.thorough


@pytest.fixture
def primary():
    with PostgresServer() as server:
        manage(server.url, "migrate", "--verbosity", "0").check_returncode()
        yield server.url


@pytest.fixture
def standby(primary):
    with standby_of(primary) as url:
        yield url


def test_it_is_told_from_its_primary_and_what_would_write_there_says_so(primary, standby):
    manage(primary, "idempotency", "sweep").check_returncode()
    assert manage(primary, "check", "--database", "default").returncode == 0
    checked = manage(standby, "check", "--database", "default")
    assert (checked.returncode, "django_idempotency.E033" in checked.stderr) == (1, True), checked.stderr
    assert manage(standby, "migrate").returncode == 0, "a container that serves reads may run it at each start"
    status = manage(standby, "idempotency", "status")
    assert (status.returncode, "E033" in status.stdout) == (3, True), status
    refused = manage(standby, "idempotency", "sweep")
    assert (refused.returncode, "Traceback" in refused.stderr) == (1, False), refused
    assert "read-only" in refused.stderr.lower().replace("readonly", "read-only"), refused
