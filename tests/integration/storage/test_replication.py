"""A primary with a synchronous standby: the right that answers need, and what logical decoding gets."""

import re
import time
from urllib.parse import urlsplit

import psycopg
import pytest

from example_project.demo.postgres import PostgresServer
from tests.support.processes.hot_standby import manage, standby_of
from tests.support.repository.recipes import find_recipe

pytestmark = pytest.mark.thorough

CALL = """
from django.contrib.auth.models import Group
from django_idempotency.functions import once

once(key="{name}", name="group")(lambda name: Group.objects.create(name="own row " + name) and "recorded body")(%r)
"""


def query(url, sql):
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(sql)
        return [row[0] for row in cursor] if cursor.description else None


@pytest.fixture(scope="module")
def primary():
    with PostgresServer() as server:
        manage(server.url, "migrate", "--verbosity", "0").check_returncode()
        query(server.url, "ALTER SYSTEM SET wal_level = logical")
        with standby_of(server.url) as url:  # That setting needs a new start, which the copy has.
            query(url, "SELECT pg_promote()")
            with standby_of(url):
                query(url, "ALTER SYSTEM SET synchronous_standby_names = '*'")
                query(url, "SELECT pg_reload_conf()")
                while query(url, "SELECT sync_state FROM pg_stat_replication") != ["sync"]:
                    time.sleep(0.05)
                yield url


def test_the_check_prints_the_grant_that_a_role_needs_to_wait_for_the_standby(primary):
    parts = urlsplit(primary)
    serving = parts._replace(netloc=f"serving:secret@{parts.hostname}:{parts.port}").geturl()
    query(primary, "CREATE ROLE serving LOGIN PASSWORD 'secret' IN ROLE pg_read_all_data, pg_write_all_data")
    for name in query(primary, "SELECT oid::regprocedure::text FROM pg_proc WHERE proname = 'pg_logical_emit_message'"):
        query(primary, f"REVOKE EXECUTE ON FUNCTION {name} FROM PUBLIC")
    assert "OutcomeUnknown" in manage(serving, "shell", "-c", CALL % "rights").stderr
    plain = "from tests.support.databases.claim_paths import taking; taking('plain').start()"
    assert "OutcomeUnknown" in manage(serving, "shell", "-c", plain + CALL % "rights").stderr
    checked = manage(serving, "check", "--database", "default")
    assert (checked.returncode, "E035" in checked.stderr) == (1, True)
    assert "pg_logical_emit_message" in manage(serving, "idempotency", "status").stdout

    query(primary, "ALTER ROLE serving SET synchronous_commit = local")
    assert manage(serving, "check", "--database", "default").returncode == 0
    query(primary, "ALTER ROLE serving RESET synchronous_commit")

    query(primary, re.findall("GRANT EXECUTE .* TO ", checked.stderr)[0] + "serving")
    assert manage(serving, "check", "--database", "default").returncode == 0
    assert manage(serving, "shell", "-c", CALL % "rights").returncode == 0


def test_the_publication_of_the_guide_has_the_rows_of_the_project_and_no_records(primary):
    def streamed(publication, messages):
        options = f"'proto_version', '1', 'publication_names', '{publication}', 'messages', '{messages}'"
        data = query(primary, f"SELECT data FROM pg_logical_slot_peek_binary_changes('slot', NULL, NULL, {options})")
        signs = {"row": b"own row", "record": b":RUN", "message": f"{prefix}\0".encode()}
        return {name for name, sign in signs.items() if sign in b"".join(data)}

    debezium = dict(line.split("=") for line in find_recipe("databases.md", "plugin", language="properties").split())
    prefix = debezium["message.prefix.exclude.list"]
    query(primary, find_recipe("databases.md", "CREATE PUBLICATION", language="postgresql"))
    query(primary, "CREATE PUBLICATION everything FOR ALL TABLES")
    query(primary, "SELECT pg_create_logical_replication_slot('slot', 'pgoutput')")
    manage(primary, "shell", "-c", CALL % "publication").check_returncode()

    assert streamed("everything", messages=True) == {"row", "record", "message"}
    assert streamed("shop", messages=True) == {"row", "message"}
    assert streamed("shop", messages=False) == {"row"}
    tables = "SELECT schemaname || '.' || tablename FROM pg_publication_tables WHERE pubname = '%s'"
    kept = {
        name for name in query(primary, tables % "everything") if not re.fullmatch(debezium["table.exclude.list"], name)
    }
    assert kept == set(query(primary, tables % debezium["publication.name"]))
