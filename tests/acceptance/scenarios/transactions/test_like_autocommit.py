"""In the transaction of a key, a write fails alone and a block takes its SET LOCAL with it, as without a key."""

from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import Group, Permission
from django.db import DatabaseError, IntegrityError, connection, connections, transaction
from django.db.models.signals import m2m_changed, post_delete
from django.test.utils import CaptureQueriesContext

from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, rows
from tests.acceptance.scenarios.ways import Reply, viewset

pytestmark = pytest.mark.usefixtures("committed")
on_postgresql = pytest.mark.skipif(connection.vendor != "postgresql", reason="it is about PostgreSQL's statements")


def run(sql, params=None):
    with connection.cursor() as cursor:
        cursor.execute(sql, params)
        return cursor.fetchone()[0] if cursor.description else None


def refuse(action="post", **_):
    if action.startswith("post"):
        transaction.on_commit(lambda: effect("hook of a failed write"))
        raise KeyError


@contextmanager
def refusing(signal):
    signal.connect(refuse)
    try:
        yield
    finally:
        signal.disconnect(refuse)


def delete():
    with refusing(post_delete):
        Group.objects.get(name="used").delete()


def add():
    permission = Permission.objects.first()
    with refusing(m2m_changed):
        Group.objects.get(name="used").permissions.add(permission)


def insert_many():
    with connection.cursor() as cursor:
        cursor.executemany("INSERT INTO auth_group (name) VALUES (%s)", [["used"]])


FAILING = {
    "create": lambda: Group.objects.create(name="used"),
    "update": lambda: Group.objects.filter(name="other").update(name="used"),
    "value": lambda: Group(pk="no number", name="new").save(),
    "bulk_create": lambda: Group.objects.bulk_create([Group(name="new"), Group(name="used")], batch_size=1),
    "raw": lambda: run("/* import */ INSERT INTO auth_group (name) VALUES ('used') -- a comment"),
    "after a comment": lambda: run("-- import\nINSERT INTO auth_group (name) VALUES ('used')"),
    "executemany": insert_many,
    "missing table": lambda: run("DELETE FROM no_such_table"),
    "value that the driver refuses": lambda: Group.objects.create(name="\ud800"),
    "block that the driver refuses": lambda: Group.objects.bulk_create([Group(name="\ud800")]),
    "delete": delete,
    "add": add,
}


def pass_on(execute, *arguments):
    return execute(*arguments)


@pytest.mark.parametrize("status", [201, 409])
@pytest.mark.parametrize("has_wrapper", [False, pytest.param(True, marks=pytest.mark.wide)])
def test_a_write_that_fails_leaves_the_others(site, case, mode, status, has_wrapper):
    def handle(call):
        transaction.on_commit(lambda: effect("hook"))
        Group.objects.bulk_create([Group(name="used"), Group(name="other")])
        with suppress(DatabaseError, KeyError, ValueError):
            fail()
            pytest.fail("The write has not failed.")
        with transaction.atomic():
            effect()
        return Reply(status)

    for name, fail in FAILING.items():  # noqa: B007 - the view reads it
        with case(name), connection.execute_wrapper(pass_on) if has_wrapper else nullcontext():
            Group.objects.all().delete()
            site.add(viewset(Handling(handle), {"mode": mode}))
            first = site.send()
            assert (first.status_code, rows()) == (status, 2)
            assert sorted(Group.objects.values_list("name", "permissions")) == [("other", None), ("used", None)]
            assert_replays(site.send(), first)


@pytest.mark.wide
@on_postgresql
@pytest.mark.parametrize(
    ("block", "outcome"), [(nullcontext, (500, 0)), (lambda: transaction.atomic(savepoint=False), (201, 1))]
)
def test_a_syntax_error_never_undoes_an_earlier_write_in_silence(site, mode, block, outcome):
    def handle(call):
        with block(), connection.cursor() as cursor:
            cursor.executemany("INSERT INTO auth_group (name) VALUES (%s)", [["earlier"]])
        with suppress(DatabaseError), block():
            run("DELETE FROM auth_group WHERE id IN ()")
        return Reply(201)

    site.add(viewset(handle, {"mode": mode}))
    assert (site.send().status_code, Group.objects.count()) == outcome


def test_a_block_that_fails_leaves_the_hooks_of_earlier_blocks(site, mode):
    def handle(call):
        with transaction.atomic(savepoint=False):
            transaction.on_commit(lambda: effect("hook"))
        with suppress(KeyError), transaction.atomic(savepoint=False):
            refuse()
        return Reply(201)

    site.add(viewset(handle, {"mode": mode}))
    assert site.send().status_code == 201
    assert [each.memo for each in Transfer.objects.all()] == ["hook"]


@pytest.mark.wide
def test_a_refusal_whose_only_writes_have_failed_releases_its_key(site, mode):
    def handle(call):
        with suppress(IntegrityError):
            Group.objects.bulk_create([Group(name="twice"), Group(name="twice")], batch_size=1)
        return Reply(400)

    handling = Handling(handle)
    site.add(viewset(handling, {"mode": mode}))
    assert [site.send().status_code for _ in range(2)] == [400, 400]
    assert handling.entered == 2


@pytest.mark.wide
def test_the_connection_is_as_before_after_the_request(site, mode):
    wrapper = connections["default"]
    before = type(wrapper), {*vars(wrapper)} & {"savepoint_commit", "savepoint_rollback"}
    site.add(viewset(lambda call: 1 / 0, {"mode": mode}))
    assert site.send().status_code == 500
    assert (type(wrapper), {*vars(wrapper)} & {"savepoint_commit", "savepoint_rollback"}) == before
    assert (type(wrapper.atomic_blocks), wrapper.execute_wrappers) == (list, [])


@pytest.mark.wide
@on_postgresql
def test_many_writes_leave_no_savepoints_open(site):
    def handle(call):
        for number in range(30):
            Group.objects.bulk_create([Group(name=f"{number}")])
            Group.objects.get_or_create(name=f"{number} again")
            effect()
        return Reply(
            201, run("SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid' AND pid = pg_backend_pid()")
        )

    site.add(viewset(handle, {}))
    assert site.send().json() == 2  # the transaction, and the savepoint after the claim


@pytest.mark.wide
@on_postgresql
@pytest.mark.parametrize(
    ("watch", "cursors"),
    [
        (nullcontext, 1),
        (lambda: connection.execute_wrapper(pass_on), 3),
        (lambda: CaptureQueriesContext(connection), 3),
    ],
    ids=["nobody", "wrapper", "query log"],
)
def test_the_savepoint_of_a_block_takes_a_cursor_only_if_somebody_watches_it(site, monkeypatch, watch, cursors):
    def handle(call):
        with monkeypatch.context() as patch, watch():
            opened = Mock(wraps=connection.create_cursor)
            patch.setitem(vars(connections["default"]), "create_cursor", opened)
            with transaction.atomic():
                effect()
        return Reply(201, opened.call_count)

    site.add(viewset(handle, {}))
    assert (site.send().json(), rows()) == (cursors, 1)


@pytest.mark.wide
def test_a_refusal_whose_only_block_was_rolled_back_releases_its_key(site, mode):
    def handle(call):
        with suppress(KeyError), transaction.atomic():
            effect()
            raise KeyError
        return Reply(400)

    handling = Handling(handle)
    site.add(viewset(handling, {"mode": mode}))
    assert [site.send().status_code for _ in range(2)] == [400, 400]
    assert (handling.entered, rows()) == (2, 0)


@on_postgresql
@pytest.mark.parametrize("savepoint", [True, False])
def test_a_local_setting_ends_with_the_block_of_the_view(site, mode, savepoint):
    def read():
        return [
            run("SELECT current_setting(%s, true)", [name])
            for name in ("app.bypass", "app.person", "work_mem", "app.kept", "app.role")
        ]

    def handle(call):
        run("SET app.person = 'ann'")
        before = read()
        with transaction.atomic(savepoint=savepoint):
            with transaction.atomic():
                run("SET LOCAL app.bypass = 'on'")
            run("SELECT set_config(%s, %s, %s), set_config('app.kept', 'yes', false)", ["app.person", "root", True])
            run("SELECT set_config('app.' || %s /* it's a role */, %s, true)", ["role", "admin"])
            run("SELECT set_config('app.' || name, 'on', false) FROM (VALUES ('computed')) AS given (name)")
            run("set local work_mem = '77MB'")
            inside = read()
        return Reply(201, [inside, read(), before[2]])

    site.add(viewset(handle, {"mode": mode}))
    inside, after, work_mem = site.send().json()
    of_session = run("SELECT current_setting('app.computed')")
    run("RESET app.person; RESET app.kept; RESET app.computed")
    assert of_session == "on"
    assert (inside, after) == (["on", "root", "77MB", "yes", "admin"], ["", "ann", work_mem, "yes", ""])


def set_each(cursor):
    cursor.executemany("SELECT set_config(%s, %s, true)", iter([("app.other", "on"), ("app.bypass", "on")]))


SETTING = {
    "CAST": lambda cursor: cursor.execute("SELECT set_config(CAST('app.bypass' AS varchar(63)), 'on', 'yes')"),
    "dollar quotes": lambda cursor: cursor.execute(
        "SELECT $$it's set_config(a)$$, set_config('app.bypass', left($a$on, it's ($a$, 2), true)"
    ),
    "executemany": set_each,
    "callproc": lambda cursor: cursor.callproc("set_config", ["app.bypass", "on", True]),
    "casts": lambda cursor: cursor.execute("""SELECT "set_config"(('app.bypass')::text, 'on', 1::bool)"""),
    "a call as the value": lambda cursor: cursor.execute(
        "SELECT set_config('app.bypass', left('on' || coalesce(NULL, false), 2), true)"
    ),
    "a code block": lambda cursor: cursor.execute("DO $$ BEGIN PERFORM set_config('app.bypass', 'on', true); END $$"),
}


@pytest.mark.wide
@on_postgresql
@pytest.mark.parametrize("how", SETTING)
def test_each_form_of_a_local_setting_ends_with_the_block(site, how):
    def handle(call):
        with transaction.atomic(), connection.cursor() as cursor:
            SETTING[how](cursor)
            inside = run("SELECT current_setting('app.bypass')")
        return Reply(201, [inside, run("SELECT current_setting('app.bypass')")])

    site.add(viewset(handle, {}))
    assert site.send().json() == ["on", ""]


@pytest.mark.wide
@on_postgresql
@pytest.mark.parametrize(
    "arguments", ["'app.' || name, 'on', true", "name, 'on', true", "'app.bypass', 'on', is_local"]
)
def test_a_setting_that_could_outlive_the_block_is_refused(site, arguments):
    def handle(call):
        effect()
        with transaction.atomic():
            run(f"SELECT set_config({arguments}) FROM (VALUES ('app.bypass', true)) AS given (name, is_local)")
        return Reply(201)

    site.add(viewset(handle, {}))
    kind, error, _ = site.send().exc_info
    assert (kind, rows()) == (transaction.TransactionManagementError, 0)
    assert "set_config(%s, %s, true)" in str(error)


@pytest.mark.wide
@on_postgresql
@pytest.mark.parametrize(
    "text", ["set_config(name, 'on', true)", "it's \\' set_config(a, b, c)", "SET LOCAL to remote"]
)
def test_text_beside_a_local_setting_stays_text(site, text):
    def handle(call):
        with transaction.atomic():
            return Reply(201, [run("SELECT %s, set_config('app.person', 'ann', true) -- set_config(a)", [text])])

    site.add(viewset(handle, {}))
    assert site.send().json() == [text]


@pytest.mark.wide
@on_postgresql
@pytest.mark.parametrize("savepoint", [True, False])
@pytest.mark.parametrize("wrapper_first", [True, False])
def test_a_setting_that_an_execute_wrapper_adds_ends_with_the_block(site, savepoint, wrapper_first):
    def put_in_front(setting, execute, sql, params, many, context, *, value):
        """As django-pghistory does, also with the SAVEPOINT that begins the block."""
        return execute(f"SELECT set_config(%s, %s, true); {sql}", [setting, value], many, context)

    def handle(call):
        wrapper = connection.execute_wrapper(partial(put_in_front, "app.bypass", value="on"))
        block = transaction.atomic(savepoint=savepoint)
        outer, inner = (wrapper, block) if wrapper_first else (block, wrapper)
        with outer, inner:
            inside = run("SELECT 1")  # The first result is that of set_config().
        return Reply(201, [inside, run("SELECT current_setting('app.bypass')")])

    site.add(viewset(handle, {}))
    assert site.send().json() == ["on", ""]


@pytest.mark.wide
@on_postgresql
def test_a_local_setting_that_the_server_does_not_know_fails_alone(site):
    def handle(call):
        with suppress(DatabaseError), transaction.atomic():
            run("SET LOCAL of_a_later_version = 1")
        effect()
        return Reply(201)

    site.add(viewset(handle, {}))
    assert (site.send().status_code, rows()) == (201, 1)


@pytest.mark.wide
@pytest.mark.parametrize("status", [201, 409])
@pytest.mark.parametrize("failing", ["create", "delete"])
def test_a_write_fails_alone_after_an_error_in_a_block_of_the_view(site, mode, status, failing):
    def handle(call):
        effect()
        with suppress(DatabaseError), transaction.atomic():
            run("SELECT 1 FROM no_such_table")
        with suppress(IntegrityError, KeyError):
            FAILING[failing]()
        return Reply(status)

    Group.objects.create(name="used")
    site.add(viewset(Handling(handle), {"mode": mode}))
    first = site.send()
    assert (first.status_code, rows(), Group.objects.count()) == (status, 1, 1)
    assert_replays(site.send(), first)
