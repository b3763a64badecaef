"""The results that the checkout corrects in the latest release. Empty the table after each release."""

from dataclasses import dataclass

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
    def is_second_charge(self):
        return self.old.status == 412 and 0 < len(self.old.charges) < len(self.new.charges)

    def action(self, number):
        return self.program.actions.get(self.program.moves[number].kind)

    def find_hidden_timeouts(self):
        """Yield the name of each unfinished operation whose action had a tag, wrote nothing first, and succeeded."""
        for name, number in self.before.unfinished:
            action, result = self.action(number), self.news[number]
            has_succeeded = result.status < 400 and result.status != 202
            if result.sent and has_succeeded and action.hides_timeout_at_start and action.operations[0].name == name:
                yield name


CORRECTED = {}
"""For each corrected result, its description and a function that recognises its ``Difference``."""
