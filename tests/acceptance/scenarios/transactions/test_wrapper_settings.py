"""Under an execute wrapper that adds a setting, each statement sees the settings that it sees without a key."""

from contextlib import suppress

import pytest
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, transaction
from django.db.models.expressions import RawSQL

from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import effect
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.databases.setting_wrappers import (
    PERSON,
    InEachStatement,
    InEachWrite,
    OnceInTransaction,
    Remembering,
    read,
    run,
    write,
)

pytestmark = [
    pytest.mark.wide,
    pytest.mark.usefixtures("committed"),
    pytest.mark.skipif(connection.vendor != "postgresql", reason="SET LOCAL is PostgreSQL's"),
]


def plain(acting):
    with acting("ann"):
        yield from (write(), read(), write())
    yield from (write(), read())
    with acting("bob"):
        yield from (write(), write())
    yield write()


def in_blocks(acting):
    with acting("ann"):
        with transaction.atomic():
            yield from (write(), read())
        yield from (read(), write())
    yield write()
    with transaction.atomic(), acting("bob"):
        yield write()
    yield write()


def with_failures(acting):
    with acting("ann"):
        yield write()
        with suppress(IntegrityError):
            Group.objects.create(name="used")
        yield write()
        with suppress(IntegrityError), transaction.atomic():
            Group.objects.create(name="used")
        yield write()
    yield write()


def compare(site, handle):
    site.add(viewset(lambda call: Reply(201, handle()), {"required": False}))
    without, keyed = site.send(None), site.send()
    assert (keyed.status_code, keyed.json()) == (201, without.json())
    return keyed.json()


@pytest.mark.parametrize("program", [plain, in_blocks, with_failures])
@pytest.mark.parametrize("kind", [InEachStatement, InEachWrite, OnceInTransaction, Remembering])
def test_each_statement_sees_the_setting_that_it_sees_without_a_key(site, kind, program):
    def handle():
        if kind is OnceInTransaction:
            return [*program(kind().acting)]
        with connection.execute_wrapper(wrapper := kind()):
            return [*program(wrapper.acting)]

    Group.objects.create(name="used")
    seen = compare(site, handle)
    assert (seen[0], seen[-1]) == ("ann", "")


def test_an_iterator_reads_its_rows_under_the_setting_of_its_statement(site):
    def handle():
        people = Transfer.objects.values_list(RawSQL(PERSON, []), flat=True)
        with connection.execute_wrapper(wrapper := Remembering()), wrapper.acting("ann"):
            return [[person, read()] for person in people.iterator(chunk_size=1)]

    effect(), effect()
    assert compare(site, handle) == [["ann", "ann"]] * 2


def test_an_iterator_keeps_a_setting_that_the_savepoint_before_it_also_had(site):
    def set_first(execute, sql, params, many, context):
        if "set_config" not in sql:
            run("SELECT set_config('app.person', 'ann', true)")
        return execute(sql, params, many, context)

    def handle(call):
        with connection.execute_wrapper(set_first):
            run("SAVEPOINT own")
            return Reply(201, [*Transfer.objects.values_list(RawSQL(PERSON, []), flat=True).iterator(chunk_size=1)])

    effect(), effect()
    site.add(viewset(handle, {}))
    assert site.send().json() == ["ann", "ann"]


def test_a_failed_write_leaves_the_setting_of_the_session_that_a_wrapper_has_sent(site):
    def handle():
        unsent = ["SET app.person = 'ann'"]

        def send_once(execute, sql, params, many, context):
            if unsent:
                run(unsent.pop())
            return execute(sql, params, many, context)

        with connection.execute_wrapper(send_once), suppress(IntegrityError):
            Group.objects.create(name="used")
        person = read()
        run("RESET app.person")
        return person

    Group.objects.create(name="used")
    assert compare(site, handle) == "ann"


def test_a_wrapper_learns_that_its_setting_has_failed_with_the_write(site):
    class UntilRollback(OnceInTransaction):
        def is_needed(self, sql):
            if sql.startswith("ROLLBACK"):
                self.block = None
                return False
            return super().is_needed(sql)

    def handle():
        with connection.execute_wrapper(wrapper := UntilRollback()):
            wrapper.person = "ann"
            with suppress(IntegrityError):
                run("INSERT INTO auth_group (name) VALUES ('used')")
            return write()

    Group.objects.create(name="used")
    assert compare(site, handle) == "ann"


def test_the_views_own_setting_outlives_that_of_the_wrapper(site):
    def handle(call):
        with connection.execute_wrapper(wrapper := InEachStatement()), wrapper.acting("ann"):
            run("SET LOCAL app.tenant = 'acme'")
            run("SELECT set_config(name, 'eu', true) FROM (VALUES ('app.region')) AS given (name)")
        return Reply(201, [read(), run("SHOW app.tenant"), run("SHOW app.region")])

    site.add(viewset(handle, {}))
    assert site.send().json() == ["", "acme", "eu"]
