"""Learn of two things that Django does to a connection without calling a method of it.

``Atomic.__enter__()`` appends to ``atomic_blocks``, and a failed ``save()`` or ``update()`` sets ``needs_rollback`` and
then ``rollback_exc``. Only one connection is changed, and only for a while.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any


class _Blocks(list[Any]):
    on_entry: Callable[[], None]

    def append(self, block: Any) -> None:
        super().append(block)
        self.on_entry()


def observe(connection: Any, on_entry: Callable[[], None], on_failed_write: Callable[[BaseException], None]) -> None:
    connection.atomic_blocks = blocks = _Blocks(connection.atomic_blocks)
    blocks.on_entry = on_entry
    connection.idempotency_on_failed_write = on_failed_write
    connection.__class__ = _report_failed_writes(connection.__class__)


def stop_observing(connection: Any) -> None:
    connection.__class__ = type(connection).__base__
    connection.atomic_blocks = [*connection.atomic_blocks]
    del connection.idempotency_on_failed_write


@cache
def _report_failed_writes(cls: type) -> type:
    def read(connection: Any) -> Any:
        return vars(connection)["rollback_exc"]

    def write(connection: Any, error: BaseException | None) -> None:
        vars(connection)["rollback_exc"] = error
        if error is not None and (report := vars(connection).get("idempotency_on_failed_write")):  # A copy has none.
            report(error)

    return type(cls.__name__, (cls,), {"__module__": cls.__module__, "rollback_exc": property(read, write)})


def lacks_savepoint(connection: Any) -> bool:
    """Return whether the innermost block was entered with ``savepoint=False``."""
    return connection.savepoint_ids[-1] is None


def give_savepoint(connection: Any, savepoint: str) -> None:
    """Let the innermost block release this savepoint when it exits, or roll back to it."""
    connection.savepoint_ids[-1] = savepoint
