"""The ways in which a view writes, each on the databases that have it. All of them change rows of ``auth_group``."""

from contextlib import contextmanager
from uuid import uuid4

from django.contrib.auth.models import Group, Permission
from django.db import connection, transaction
from django.db.models import F, Value
from django.db.models.functions import Concat
from django.db.models.signals import m2m_changed, post_delete
from psycopg import sql

INSERT = "INSERT INTO auth_group (name) VALUES (%s)"
PROCEDURES = {
    "postgresql": [
        f"CREATE FUNCTION add_group(text) RETURNS int LANGUAGE sql AS '{INSERT % '$1'} RETURNING 1'",
        f"CREATE PROCEDURE call_group(text) LANGUAGE sql AS '{INSERT % '$1'}'",
    ],
    "mysql": [
        "CREATE FUNCTION add_group(n text) RETURNS int BEGIN INSERT INTO auth_group (name) VALUES (n); RETURN 1; END",
        "CREATE PROCEDURE call_group(n text) INSERT INTO auth_group (name) VALUES (n)",
    ],
    "sqlite": [],
}


@contextmanager
def stored_routines():
    for statement in PROCEDURES[connection.vendor]:
        execute(statement)
    yield
    if PROCEDURES[connection.vendor]:
        execute("DROP FUNCTION add_group")
        execute("DROP PROCEDURE call_group")


def prepare_rows():
    """Leave only the rows that an UPDATE and a DELETE need."""
    Group.objects.all().delete()
    Group.objects.bulk_create(Group(name=name) for name in ["count", *(unique("spare") for _ in range(20))])


def read_rows():
    return sorted(name.partition(" ")[0] for name in Group.objects.values_list("name", flat=True))


def unique(label):
    """Two runs of one write leave two rows."""
    return f"{label} {uuid4().hex}"


def execute(statement, *params):
    with connection.cursor() as cursor:
        cursor.execute(statement, params or None)


def execute_many(label):
    with connection.cursor() as cursor:
        cursor.executemany(INSERT, [(unique(label),), (unique(label),)])


def call_procedure(label):
    with connection.cursor() as cursor:
        cursor.callproc("add_group" if connection.vendor == "postgresql" else "call_group", [unique(label)])


def copy(label):
    with connection.cursor() as cursor, cursor.copy("COPY auth_group (name) FROM STDIN") as rows:
        rows.write_row([unique(label)])


def use_driver(label):
    connection.ensure_connection()
    connection.connection.execute(f"INSERT INTO auth_group (name) VALUES ('{unique(label)}')")


def create_in_block(label):
    with transaction.atomic():
        Group.objects.create(name=unique(label))


def create_and_read_often(label):
    Group.objects.create(name=unique(label))
    for _ in range(60):
        Group.objects.exists()


def update(_):
    Group.objects.filter(name__startswith="count").update(name=Concat(F("name"), Value("+")))


def raw(statement):
    return lambda label: execute(statement, unique(label))


ALL = ("postgresql", "mysql", "sqlite")
SERVERS = ("postgresql", "mysql")

_WRITES = {
    "create": (ALL, lambda label: Group.objects.create(name=unique(label))),
    "bulk_create": (ALL, lambda label: Group.objects.bulk_create([Group(name=unique(label))], ignore_conflicts=True)),
    "get_or_create": (ALL, lambda label: Group.objects.get_or_create(name=unique(label))),
    "update": (ALL, update),
    "delete": (ALL, lambda _: Group.objects.filter(name__startswith="spare").first().delete()),
    "own block": (ALL, create_in_block),
    "many reads": (ALL, create_and_read_often),
    "lower case": (ALL, raw(f"\n  {INSERT.lower()};")),
    "after comments": (ALL, raw(f"-- a line\n/* one */ /* two */ {INSERT}")),
    "executemany": (ALL, execute_many),
    "replace": (("mysql", "sqlite"), raw("REPLACE INTO auth_group (name) VALUES (%s)")),
    "without INTO": (("mysql",), raw("INSERT auth_group SET name = %s")),
    "after WITH": (
        ("postgresql", "sqlite"),
        raw("WITH n AS (SELECT %s) INSERT INTO auth_group (name) SELECT * FROM n"),
    ),
    "inside WITH": (("postgresql",), raw(f"WITH added AS ({INSERT} RETURNING id) SELECT id FROM added")),
    "second statement": (("postgresql",), raw(f"SELECT 1; {INSERT}")),
    "composed": (
        ("postgresql",),
        raw(sql.SQL("INSERT INTO {} (name) VALUES (%s)").format(sql.Identifier("auth_group"))),
    ),
    "function": (SERVERS, raw("SELECT add_group(%s)")),
    "CALL": (SERVERS, raw("CALL call_group(%s)")),
    "callproc": (SERVERS, call_procedure),
    "COPY": (("postgresql",), copy),
    "driver": (("postgresql", "sqlite"), use_driver),
}


def list_writes():
    """Return each function that writes on this database, by its name. It takes a label for its row."""
    return {name: write for name, (vendors, write) in _WRITES.items() if connection.vendor in vendors}


def lock_row():
    with transaction.atomic():
        Group.objects.select_for_update().first()


def undo_own_write():
    with transaction.atomic():
        Group.objects.create(name=unique("undone"))
        transaction.set_rollback(True)


READS = {
    "count": lambda: Group.objects.filter(name__iexact="update").count(),
    "lock": lock_row,
    "update of no row": lambda: Group.objects.filter(name="none").update(name="nothing"),
    "delete of no row": lambda: Group.objects.filter(name="none").delete(),
    "WITH": lambda: execute("WITH one AS (SELECT 1) SELECT * FROM one"),
    "own rollback": undo_own_write,
}
"""What looks like a write, and leaves nothing."""


def find_spare():
    return Group.objects.filter(name__startswith="spare").first()


@contextmanager
def failing_receiver(signal):
    def receive(action="post", **_):
        if action.startswith("post"):
            Group.objects.create(name=unique("receiver"))
            raise LookupError

    signal.connect(receive)
    try:
        yield
    finally:
        signal.disconnect(receive)


FAILING_WRITES = {
    "failed create": lambda: Group.objects.create(name=find_spare().name),
    "failed update": lambda: Group.objects.filter(name__startswith="count").update(name=find_spare().name),
    "failed bulk_create": lambda: Group.objects.bulk_create([Group(name="twice"), Group(name="twice")], batch_size=1),
    "failed INSERT": lambda: execute(INSERT, find_spare().name),
    "value that the driver refuses": lambda: Group.objects.bulk_create([Group(name="\ud800")]),
    "write to a missing table": lambda: execute("DELETE FROM no_such_table"),
    "failed delete": failing_receiver(post_delete)(lambda: find_spare().delete()),
    "failed add": failing_receiver(m2m_changed)(lambda: find_spare().permissions.add(Permission.objects.first())),
    "failure in an own block": lambda: transaction.atomic(execute)("DELETE FROM no_such_table"),
}
"""Each raises ``DatabaseError``, ``LookupError`` or ``UnicodeError``, and leaves nothing in autocommit."""
