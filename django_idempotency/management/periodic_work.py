"""One round of the upkeep: sweep, then create missing partitions, then prune. If a part fails, the others still run.

``run_upkeep()`` runs a round in silence. The subcommand ``upkeep`` adds its arguments, signals, output and exit status.
"""

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

from django.core.management.base import CommandError

from ..core.contexts import contextmanager
from ..storage.retention.coverage import lacks_partitions
from ..storage.retention.expiry import is_pruning_due
from ..transactions.errors import error_class
from . import reports
from .partitions import make_partitions
from .prune import prune_each
from .reports import Databases, Output
from .service import Stop
from .sweep import SweepOptions, sweep_in_service, sweep_once

logger = logging.getLogger("django_idempotency")

_PATIENCE = timedelta(seconds=5)
"""How long pruning waits for other transactions. Nothing is swept meanwhile, and a later round goes on from there."""

type _Part = Callable[[Output, Databases], None]


@dataclass(frozen=True)
class PeriodicWork:
    """:param sweeping: its databases are those of the later parts too."""

    sweeping: SweepOptions
    makes_partitions: bool
    prunes: bool
    output: Output = field(default_factory=Output)

    def run_once(self, stop: Stop) -> list[CommandError]:
        """Run each part, and return the errors with which their subcommands would have ended."""
        problems: list[CommandError] = []
        with _noting_problem("sweep", problems):
            sweep_once(self.output, self.sweeping, stop)
        return problems + self._run_later_parts(stop)

    def run_in_service(self, stop: Stop) -> bool:
        """Run each part, and print their errors. Return whether the sweep was cut short."""
        problems: list[CommandError] = []
        is_cut_short = False
        with _noting_problem("sweep", problems):
            is_cut_short = sweep_in_service(self.output, self.sweeping, stop)
        for problem in problems + self._run_later_parts(stop):
            self.output.print_error(str(problem))
        return is_cut_short

    def _run_later_parts(self, stop: Stop) -> list[CommandError]:
        # A signal may end both parts anywhere, which is safe. Reading a detached partition has no time limit.
        problems: list[CommandError] = []
        if self.makes_partitions:
            with _noting_problem("partitions", problems):
                stop.run_until_asked(partial(self._run_where_needed, make_partitions, lacks_partitions))
        if self.prunes:
            prune = partial(prune_each, patience=_PATIENCE)
            with _noting_problem("prune", problems):
                stop.run_until_asked(partial(self._run_where_needed, prune, is_pruning_due))
        return problems

    def _run_where_needed(self, run_part: _Part, has_work: Callable[[str], bool]) -> None:
        needy: list[str] = []

        def look(report: reports.DatabaseReport) -> None:
            if has_work(report.database):
                needy.append(report.database)

        looks = reports.report_each(self.sweeping.databases, reports.DatabaseReport, look)
        if needy:
            run_part(self.output, needy)
        reports.raise_errors(looks)


@contextmanager
def _noting_problem(part: str, problems: list[CommandError]) -> Iterator[None]:
    try:
        yield
    except CommandError as error:
        problems.append(CommandError(f"{part}: {error}", returncode=error.returncode))
    except Exception as error:  # A sweep imports code of the project.
        logger.exception("The part %r of the upkeep has failed.", part)
        problems.append(CommandError(f"{part}: {error_class(error)}; the log has the traceback."))
