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


CORRECTED = {}
"""For each corrected result, its description and a function that recognises its ``Difference``."""
