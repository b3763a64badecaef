"""Programs, composed at random: the actions of a viewset, what a client does with them, and what comes of it."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from random import Random

WRITES = ["save", "save fields", "save by id", "update rows", "compare and set", "partial_update"]
OTHER_STEPS = ["related row", "another order", "refresh", "save on commit"]
WRITES_OF_A_PHASE = ["related row", "save by id", "update rows"]
SUCCESSES = ["show", "show loaded again", "show nested", "show nested", "show version", "return 202", "return 204"]
FAILURES = ["return 409", "raise 400", "raise 500"]
WAYS_TO_PAY = ["card", "wallet"]


@dataclass(frozen=True)
class Operation:
    name: str
    """One of ``WAYS_TO_PAY``, or "mail"."""
    first_phase: str | None
    answer: str
    last_phase: str
    key: str
    """Under ``@once``, either each "click" has a key, or the "action" has one for all its clicks."""
    swallows_timeout: bool

    @property
    def is_payment(self):
        return self.name in WAYS_TO_PAY


@dataclass(frozen=True)
class Action:
    """It calls ``get_object()``, and then takes its steps. The last of them answers."""

    name: str
    mode: str | None
    transaction: str | None
    steps: tuple[str | Operation, ...]

    @property
    def operations(self):
        return [step for step in self.steps if isinstance(step, Operation)]

    @property
    def hides_timeout_at_start(self):
        """It writes nothing before an operation under ``@once``, and goes on if that times out."""
        first = next(step for step in self.steps if step != "refresh")
        is_once = self.mode is None and isinstance(first, Operation)
        return is_once and first.answer.startswith("times out") and first.swallows_timeout


@dataclass(frozen=True)
class Move:
    kind: str
    """One of "get", "put", "patch", "sweep", or the name of an action."""
    tag_after: int | None = None
    """If-Match has the latest tag that the client had after the move with this number."""
    repeats: int | None = None
    """The request has the Idempotency-Key of the move with this number."""


@dataclass(frozen=True)
class Program:
    seed: int
    model: str
    client_prefers: str
    """Where it takes a tag from, if a response has both: the "header" or the "body"."""
    actions: dict[str, Action]
    moves: tuple[Move, ...]


@dataclass(frozen=True)
class Result:
    """The status of a move, and the rows after it."""

    status: int | None
    order: tuple[str, str]
    related: list[str]
    calls: list[str]
    """The charges of the bank, and the mails."""

    # These are not compared. They are for the reader, and for the conditions in corrected.py.
    sent: str | None = field(compare=False)
    shown: str | None = field(compare=False)
    version: int = field(compare=False)
    error: str | None = field(compare=False)
    unfinished: list[tuple[str, int]] = field(compare=False)
    """The name of each such operation, with the number of a move that has left it unfinished."""

    @property
    def charges(self):
        return [call for call in self.calls if call.split()[0] in WAYS_TO_PAY]


DEFAULT_SEEDS = range(300)


def generate(seed):
    random = Random(seed)
    payments = [partial(_make_payment, way=way) for way in WAYS_TO_PAY]
    makers = random.choices([_make_edit, *payments, _make_mailing], [3, 1, 1, 1], k=random.randint(1, 3))
    moves = [Move("get")]
    length = random.randint(4, 8)
    if random.random() < 0.3:  # Chance alone seldom makes a client try both ways to pay, each with a fresh tag.
        makers[:2] = payments
        moves += [Move("a", tag_after=0), Move("get"), Move("b", tag_after=2)]
    actions = {name: make(random, name) for name, make in zip("abc", makers, strict=False)}
    while len(moves) < length:
        moves.append(_make_move(random, list(actions), moves))
    model = random.choice(["integer", "integer", "django-concurrency", "django-concurrency", "inherited"])
    return Program(seed, model, random.choice(["header", "body"]), actions, tuple(moves))


def _make_steps(random, least, most):
    return [random.choice(random.choice([WRITES, OTHER_STEPS])) for _ in range(random.randint(least, most))]


def _make_ending(random):
    return random.choice(FAILURES if random.random() < 0.15 else SUCCESSES)


def _make_operation(random, name):
    return Operation(
        name,
        first_phase=random.choice([None, *WRITES_OF_A_PHASE]) if name in WAYS_TO_PAY else None,
        answer=random.choice(["accepts", "declines", "times out", "times out", "times out", "times out and declines"]),
        last_phase=random.choice(WRITES_OF_A_PHASE) if name in WAYS_TO_PAY else "related row",
        key=random.choice(["click", "action"]),
        swallows_timeout=random.random() < (0.5 if name in WAYS_TO_PAY else 0.85),
    )


def _make_edit(random, name):
    mode = random.choice([None, None, "ATOMIC", "LEASED"])
    transaction = random.choice([None, "action"] if mode else [None, "action", "request"])
    return Action(name, mode, transaction, (*_make_steps(random, 1, 4), _make_ending(random)))


def _make_payment(random, name, way):
    chance = random.random()
    mail = [_make_operation(random, "mail")] if chance < 0.25 else []
    steps = (*_make_steps(random, 0, 1), _make_operation(random, way), *_make_steps(random, 0, 2))
    steps = (*mail, *steps) if chance < 0.1 else (*steps, *mail)
    return Action(name, random.choice([None, None, "PHASED"]), None, (*steps, _make_ending(random)))


def _make_mailing(random, name):
    steps = (*_make_steps(random, 0, 2), _make_operation(random, "mail"), *_make_steps(random, 0, 1))
    return Action(name, None, None, (*steps, _make_ending(random)))


def _make_move(random, actions, earlier):
    latest = len(earlier) - 1
    clicks = [number for number, move in enumerate(earlier) if move.kind in actions and move.repeats is None]
    kinds = {"click": 5, "put": 2, "patch": 1, "get": 1, "again": 2, "sweep": 1} if clicks else {"click": 4, "put": 1}
    (kind,) = random.choices(list(kinds), list(kinds.values()))
    if kind in ("get", "sweep"):
        return Move(kind)
    if kind == "again":
        return Move(earlier[clicks[-1]].kind, earlier[clicks[-1]].tag_after, repeats=clicks[-1])
    tags = [latest, latest, latest, latest, random.randint(0, latest)]
    if kind == "click":
        return Move(random.choice(actions), random.choice([*tags, None, None, None]))
    return Move(kind, random.choice(tags))
