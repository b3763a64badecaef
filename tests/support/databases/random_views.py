"""Random views of reads, writes and blocks, in which the person who acts can change."""

from contextlib import nullcontext, suppress

from django.db import IntegrityError, transaction

STATEMENTS = ["read", "write", "fail"]
CONTAINERS = ["block", "block without a savepoint", "failing block", "other person"]


def draw_steps(dice, depth=0):
    kinds = dice.choices(STATEMENTS + CONTAINERS if depth < 2 else STATEMENTS, k=dice.randrange(1, 5))
    return [
        (kind, dice.choice(["ann", "ann", "böb", ""]), draw_steps(dice, depth + 1) if kind in CONTAINERS else [])
        for kind in kinds
    ]


def play(steps, acting, statements, *, is_in_block=False):
    """Yield what each statement sees. ``statements`` has a function for each name in ``STATEMENTS``."""
    for kind, person, inner in steps:
        if kind in ("read", "write"):
            yield statements[kind]()
        elif kind == "fail":
            with suppress(IntegrityError), transaction.atomic() if is_in_block else nullcontext():
                statements[kind]()
        elif kind == "other person":
            with acting(person):
                yield from play(inner, acting, statements, is_in_block=is_in_block)
        else:
            with suppress(KeyError), transaction.atomic(savepoint=kind != "block without a savepoint"):
                yield from play(inner, acting, statements, is_in_block=True)
                if kind == "failing block":
                    raise KeyError
