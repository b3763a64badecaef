"""See the statements that pass no execute wrapper of Django: ``copy()``, and those on the driver's own connection."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any


def report_statements(driver: Any, report: Callable[[Any], None]) -> Callable[[], None]:
    """Call ``report`` before each statement on a new cursor of psycopg. Return the function that ends this."""
    factory = driver.cursor_factory
    driver.idempotency_report, driver.cursor_factory = report, _add_reports(factory)

    def stop() -> None:
        driver.idempotency_report, driver.cursor_factory = None, factory

    return stop


@cache
def _add_reports(factory: Any) -> Any:
    def report(cursor: Any, sql: Any) -> None:
        if cursor.connection.idempotency_report is not None:  # A cursor may outlive the view.
            cursor.connection.idempotency_report(sql)

    class Cursor(factory):  # type: ignore[misc]
        def execute(self, query: Any, *args: Any, **kwargs: Any) -> Any:
            report(self, query)
            return super().execute(query, *args, **kwargs)

        def executemany(self, query: Any, *args: Any, **kwargs: Any) -> Any:
            report(self, query)
            return super().executemany(query, *args, **kwargs)

        def copy(self, statement: Any, *args: Any, **kwargs: Any) -> Any:
            report(self, statement)
            return super().copy(statement, *args, **kwargs)

    return Cursor
