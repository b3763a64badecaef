"""Lose the first answer to each call of an operation, and watch what the other system does with the second send."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import patch

from ..awaiting import awaited
from ..claims.claim import find_current_claim
from ..core.contexts import contextmanager
from ..core.operations import registry
from ..core.values import as_stored
from ..operations import Declined, Op


class AnswerLost(Exception):
    """The other system has acted, and the operation does not learn of it."""


@dataclass(frozen=True)
class _Send:
    answer: object
    has_effect: bool
    is_counted: bool
    """By ``effects`` or by ``outside``. The latter may count requests, and not what they do."""


class LostAnswers:
    """The calls of one request, over all its attempts."""

    def __init__(self, effects: Callable[[], int], outside: Callable[[], int]) -> None:
        self._effects, self._outside = effects, outside
        self._sends: defaultdict[str, list[_Send]] = defaultdict(list)
        self.doubled: list[str] = []
        """The calls that took effect twice."""
        self.doubts: dict[str, str] = {}
        """The calls of which that is unknown, and why."""

    @property
    def were_made(self) -> bool:
        """Whether the request has called a system that takes keys."""
        return bool(self._sends)

    @contextmanager
    def losing(self) -> Iterator[list[str]]:
        """Yield a list that gets the name of the call whose answer is lost in this block."""
        lost: list[str] = []
        call = Op.call

        def watched(op: Op, name: str, fn: Callable[[str], Any]) -> Any:
            return call(op, name, partial(self._send, name, fn, lost))

        with patch.object(Op, "call", watched):
            yield lost

    def _send(self, name: str, fn: Callable[[str], Any], lost: list[str], key: str) -> Any:
        claim: Any = find_current_claim()
        if not registry[claim.progress.operation].downstream_takes_keys:
            self.doubts[name] = "the other system takes no keys, so a resolver or a person would have to decide"
            return fn(key)
        effects, outside, refusal = self._effects(), self._outside(), None
        try:
            answer = awaited(fn(key))
        except Declined as declined:
            answer, refusal = declined.result, declined
        has_effect = self._effects() > effects
        stored = as_stored(answer, f"the result of the call {name!r}")
        sends = self._sends[name]
        sends.append(_Send(stored, has_effect, has_effect or self._outside() > outside))
        if len(sends) == 1:
            lost.append(name)
            raise AnswerLost
        self._judge(name, sends[0], sends[-1])
        if refusal is not None:
            raise refusal
        return answer

    def _judge(self, name: str, first: _Send, again: _Send) -> None:
        if first.is_counted and not again.is_counted:
            return  # The answers may still differ, for example in a time.
        if again.has_effect or again.answer != first.answer:
            self.doubled.append(name)
        else:
            self.doubts[name] = (
                "its second send got the same answer, but may have taken effect again. Let effects count what the "
                "other system has done, such as its charges"
            )
