"""Figures by row and contender, as a table."""

from ..peers import INSTALLED
from ..report import table
from .processes import THIS_VERSION
from .rows import PEER, ROWS, UNPROTECTED


def format_table(title, contenders, lines):
    head = [f"{each.name} {INSTALLED.get(each.name, '')}".strip() for each in contenders]
    yield from table([title, *head, f"ratio to {PEER}"], lines)


def format_lines(contenders, figures, digits=0):
    for name, by_contender in figures.items():
        yield format_line(ROWS[name].label, contenders, by_contender, ROWS[name].shows_difference, digits)


def format_line(label, contenders, figures, shows_difference, digits=0):
    cells = [label]
    for contender in contenders:
        sign = "+" if shows_difference and contender.name != UNPROTECTED else ""
        cells.append(f"{figures[contender.name]:{sign},.{digits}f}" if contender.name in figures else "")
    has_ratio = round(figures.get(PEER, 0), digits) > 0
    return [*cells, f"{figures[THIS_VERSION] / figures[PEER]:.2f}" if has_ratio else ""]
