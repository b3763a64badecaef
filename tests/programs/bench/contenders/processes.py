"""Who is compared, and the processes that serve their rows."""

from collections import defaultdict
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from django.db import connection

from tests.support.repository.releases import ROOT

from .. import database, workers
from ..peers import INSTALLED
from .rows import OURS, ROWS, UNPROTECTED

THIS_VERSION = "this version"


@dataclass(frozen=True)
class Contender:
    name: str
    package: str
    root: Path
    database: str

    def select(self, names):
        """Return those of the rows that this contender has."""
        return [name for name in names if ROWS[name].applies_to(self.package)]

    def started(self, names, under=(), **variables):
        """Start a process for rows that have the same tool."""
        (tool,) = {ROWS[name].tool for name in names}
        variables |= {"BENCH_PACKAGE": self.package, "BENCH_TOOL": tool}
        variables["DJANGO_SETTINGS_MODULE"] = f"{__package__}.settings"
        return workers.started(self.root, self.database, under, **variables)


def add_arguments(parser, rows=()):
    if rows:
        parser.add_argument("--rows", nargs="+", choices=ROWS, default=rows, help=f"default: {' '.join(rows)}")
    parser.add_argument("--peers", nargs="*", choices=INSTALLED, default=INSTALLED, help="default: all installed")
    parser.add_argument("--against", nargs="+", metavar="COMMIT", default=(), help="also measure releases or commits")


@contextmanager
def prepared(options):
    """Yield the contenders. Each has its own database, so that none works on the dead rows of another."""
    with ExitStack() as stack:

        def in_this_tree(name, package):
            template = connection.settings_dict["NAME"]
            copy = f"{template}_{package}"
            stack.enter_context(database.created(copy, template))
            return Contender(name, package, ROOT, copy)

        contenders = [in_this_tree(UNPROTECTED, UNPROTECTED), in_this_tree(THIS_VERSION, OURS)]
        for commit in options.against:
            contenders.append(Contender(commit, OURS, *stack.enter_context(workers.checked_out(commit))))
        yield contenders + [in_this_tree(peer, peer) for peer in options.peers]


def group(names):
    """Split rows into those that can share a process."""
    groups = defaultdict(list)
    for name in names:
        groups[ROWS[name].tool, ROWS[name].route].append(name)
    return groups.values()


def measure_each(contenders, names, measure):
    """Return the figures of ``measure(contender, names)``, by row and contender, less those of the unprotected view."""
    figures = {name: {} for name in names}
    for contender in contenders:
        for shared in group(contender.select(names)):
            for name, figure in measure(contender, shared).items():
                is_difference = ROWS[name].shows_difference and contender.package != UNPROTECTED
                figures[name][contender.name] = figure - figures[name][UNPROTECTED] if is_difference else figure
    return figures
