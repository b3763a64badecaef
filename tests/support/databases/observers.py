"""Tools that watch or rewrite the SQL of a project on PostgreSQL. Each yields the statements that it has seen.

``tests/programs/tracers`` has the real tracers, which cannot share a process with other tests.
"""

from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import wrapt
from django.db import connection, connections
from django.test.utils import CaptureQueriesContext


@contextmanager
def connecting_with(**options):
    connection.close()
    with patch.dict(connection.settings_dict["OPTIONS"], options):
        yield
    connection.close()


@contextmanager
def tracing_by_subclass(*, sends_own=False):
    """As OpenTelemetry does."""
    from django.db.backends.postgresql.base import Cursor

    seen = []

    class Traced(Cursor):
        def execute(self, query, *arguments, **options):
            seen.append(query)
            if sends_own and str(query).startswith("INSERT"):
                super().execute("SELECT 'of the tracer'")
            return super().execute(query, *arguments, **options)

    with connecting_with(cursor_factory=Traced):
        yield seen


@contextmanager
def tracing_by_proxy():
    """As ddtrace does."""
    seen, backend = [], type(connections["default"])
    create = backend.create_cursor

    class Traced(wrapt.ObjectProxy):
        def __iter__(self):
            return iter(self.__wrapped__)

        def execute(self, query, *arguments, **options):
            seen.append(query)
            return self.__wrapped__.execute(query, *arguments, **options)

    with patch.object(backend, "create_cursor", lambda *arguments, **options: Traced(create(*arguments, **options))):
        yield seen


@contextmanager
def logging_queries():
    def read():
        yield from (each["sql"] for each in queries)

    with CaptureQueriesContext(connection) as queries:
        yield read()


@contextmanager
def wrapping(send):
    """An execute wrapper that calls ``send`` with the function that sends a text, the view's text, and its cursor."""
    seen = []

    def wrapper(execute, sql, params, many, context):
        if many or not isinstance(sql, str):
            return execute(sql, params, many, context)
        seen.append(sql)
        return send(lambda text, values=params: execute(text, values, many, context), sql, context["cursor"])

    with connection.execute_wrapper(wrapper):
        yield seen


def rewriting(pattern):
    return partial(wrapping, lambda execute, sql, cursor: execute(pattern.format(sql)))


def _put_statement_first(execute, sql, cursor):
    result = execute(f"SELECT 'of the wrapper'; {sql}" if sql.startswith("INSERT") else sql)
    while cursor.nextset():  # as pghistory does
        pass
    return result


def _send_own_directly(execute, sql, cursor):
    if sql.startswith("INSERT"):
        execute("SELECT 'of the wrapper'", None)
    return execute(sql)


def _send_own_by_cursor(execute, sql, cursor):
    if sql.startswith("INSERT"):
        cursor.execute("UPDATE auth_group SET name = name WHERE false")
    return execute(sql)


TRACERS = {"subclass": tracing_by_subclass, "proxy": tracing_by_proxy, "query log": logging_queries}

WRAPPERS = {
    "comment": rewriting("{} /*route='things'*/"),
    "comment first": rewriting("/* things */ {}"),
    "semicolon": rewriting("{};"),
    "line comment": rewriting("{} -- things"),
    "semicolon and line comment": rewriting("{}; -- things"),
    "NUL in a line comment": rewriting("{} -- thi\0ngs"),
    "statement first": partial(wrapping, _put_statement_first),
}

SENDERS = {
    "tracer's own query": partial(tracing_by_subclass, sends_own=True),
    "statement last": partial(
        wrapping, lambda execute, sql, _: execute(f"{sql}; SELECT 1" if sql.startswith("INSERT") else sql)
    ),
    "wrapper's own query": partial(wrapping, _send_own_directly),
    "wrapper's own query by the cursor": partial(wrapping, _send_own_by_cursor),
}
"""These add a query or a result."""

OF_GENERATORS = {"tracer": tracing_by_subclass, "wrapper": rewriting("{} /*route='things'*/; -- the end")}
