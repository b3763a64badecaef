"""The results that the checkout corrects in the latest release. Empty the table after each release."""

from dataclasses import dataclass
from itertools import takewhile

from .programs import Program, Result


@dataclass(frozen=True)
class Difference:
    """The first move whose results differ. Later moves start from different rows, so they are not compared."""

    program: Program
    number: int
    olds: list[Result]
    news: list[Result]

    @property
    def old(self):
        return self.olds[self.number]

    @property
    def new(self):
        return self.news[self.number]

    @property
    def before(self):
        return self.news[self.number - 1]

    @property
    def is_now_accepted(self):
        return self.old.status == 412 and self.new.status != 412

    @property
    def is_now_refused(self):
        """The request has a tag, gets 412, and leaves all rows as they were."""
        rows = [(each.order, each.related, each.calls) for each in (self.before, self.new)]
        return self.new.status == 412 and self.new.sent is not None and rows[0] == rows[1]

    @property
    def failed_moves(self):
        """Those that have failed, and whose operation is still unfinished."""
        return [number for _, number in self.before.unfinished if self.news[number].status >= 400]

    def action(self, number):
        return self.program.actions.get(self.program.moves[number].kind)

    def steps(self, number):
        return self.action(number).steps if self.action(number) else ()


def sends_a_nested_version(difference):
    sent = (difference.old.sent, difference.new.sent)
    return difference.is_now_accepted and any(
        "show nested" in difference.steps(number) and (old.shown, new.shown) == sent and old.shown != new.shown
        for number, old, new in zip(range(difference.number), difference.olds, difference.news, strict=False)
    )


def saves_in_a_hook(difference):
    old, new = difference.old, difference.new
    return (
        difference.program.model == "django-concurrency"
        and "save on commit" in difference.steps(difference.number)
        and new.status < 400
        and new.order[1].endswith("hook")
        and not old.order[1].startswith(new.order[1])
        and (old.related, old.calls) == (new.related, new.calls)
    )


def follows_a_change_without_a_version(difference):
    results = difference.news
    return difference.is_now_refused and any(
        results[number].order != results[number - 1].order for number in difference.failed_moves
    )


def follows_a_write_before_once(difference):
    def wrote_first(number):
        return set(takewhile(lambda step: isinstance(step, str), difference.steps(number))) - {"refresh"}

    is_action = difference.action(difference.number) is not None
    moves = [number for number in difference.failed_moves if difference.action(number).mode is None]
    return difference.is_now_refused and is_action and any(map(wrote_first, moves))


def follows_a_success_with_an_unfinished_operation(difference):
    action = difference.action(difference.number)
    unfinished = {name for name, _ in difference.before.unfinished}
    started = [operation.name for operation in action.operations] if action else []
    starts_another = started and started[0] not in unfinished
    pays_again = "pay" in started and "pay" in unfinished
    has_succeeded = unfinished and not difference.failed_moves
    return difference.is_now_accepted and has_succeeded and starts_another and not pays_again


CORRECTED = {
    "a version in a nested serializer serves the next request": sends_a_nested_version,
    "an on_commit hook can save the instance": saves_in_a_hook,
    "412 while an unfinished operation has changed the row": follows_a_change_without_a_version,
    "412 before an action writes again beside an unfinished operation": follows_a_write_before_once,
    "the unfinished operation of a success lets another begin": follows_a_success_with_an_unfinished_operation,
}
