"""Try the ``void`` of an operation, which no ordinary request reaches."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from ..awaiting import awaited
from ..claims.claim import find_current_claim
from ..operations import Declined, Op
from .lost_answers import AnswerLost, deciding
from .lost_commits import losing_commits
from .operations import find_cause, sweep_now


def try_void(send: Callable[[], object], name: str) -> bool:
    """Send a request whose call ``name`` loses its answer, and reverse it. The databases forget all of that.

    Return ``False`` if the request did not get as far as the call. Raise the error of the void if it fails.
    """
    call = Op.call
    interrupted: list[Any] = []

    def watched(op: Op, step: str, fn: Callable[[str], Any], **options: Any) -> Any:
        def lose_answer(key: str) -> None:
            awaited(fn(key))
            interrupted.append(find_current_claim())
            raise AnswerLost

        return call(op, step, lose_answer if step == name else fn, **options)

    with losing_commits():
        with patch.object(Op, "call", watched):
            send()
        if not interrupted:
            return False
        with deciding(reverse=True):
            error = sweep_now(interrupted[0].store.alias, interrupted[0].row.id).error
    # By Declined, a void says that it is too late to cancel.
    if error is not None and not isinstance(error.__cause__, Declined):
        raise find_cause(error)
    return True
