"""Collects the figures of the variants, and the ratios between them, as tables."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from statistics import median

from . import measure, worker
from .cases import COLD, LARGE_REPLAY, LARGE_REQUEST, REPLAY, WARM, Case
from .measure import UNPROTECTED, Variant
from .report import interval, table
from .workers import Worker

Series = dict[str, list[float]]
"""By the name of a variant, its figure in each round."""

PEER = "drf-idempotency"


class Comparison:
    def __init__(self, today: Worker, other: Worker, commit: str, rounds: int) -> None:
        self._today, self._commit, self._rounds = today, commit, rounds
        self._variants = measure.variants(today, other, commit)
        self._tables: dict[str, dict[str, dict[str, str]]] = defaultdict(dict)
        self._ratios: list[tuple[str, ...]] = []

    def calls(self) -> None:
        ours = [each for each in self._variants if each.path == "/atomic/"]
        ways = [way for (way,) in measure.in_workers(ours, worker.calls, WARM).values()]
        self._ratios.append(("calls", *(f"{len(way.calls)} in {len(way.files)} files" for way in ways)))

    def instructions(self) -> None:
        for case, counts in measure.instructions(self._variants).items():
            series = self._column("million instructions", case, counts, 1e-6)
            self._ratio(f"instructions, {case.name}", series, f"{self._commit}, ATOMIC")
            if not case.replay:
                self._ratio("instructions, LEASED", series, f"{self._commit}, LEASED", "LEASED")

    def warm(self) -> None:
        self._time(WARM, PEER)
        self._time(REPLAY, "floor")

    def cold(self) -> None:
        self._time(COLD, PEER)

    def large(self) -> None:
        self._time(LARGE_REQUEST, PEER)
        self._time(LARGE_REPLAY, "floor")

    def memory(self) -> None:
        for case in (WARM, LARGE_REQUEST, LARGE_REPLAY):
            peaks = measure.in_workers(self._variants, worker.peak_bytes, case)
            self._tables["peak kB"][case.name] = {each.name: f"{peak / 1000:,.0f}" for each, (peak,) in peaks.items()}

    def throughput(self, clients: int) -> None:
        served = [each for each in self._variants if each.worker is self._today]
        rates = measure.throughput(served, max(1, self._rounds // 3), clients)
        head = f"{clients} clients, {measure.SERVING_WORKERS} gunicorn workers"
        self._tables["requests/s"][head] = {each.name: f"{rate:.0f}" for each, rate in rates.items()}

    def tables(self) -> Iterator[str]:
        for unit, columns in self._tables.items():
            rows = [
                (each.name, *(cells.get(each.name, "") for cells in columns.values()))
                for each in self._variants
                if each.worker is self._today or each.path != UNPROTECTED
            ]
            yield from table((unit, *columns), (row for row in rows if any(row[1:])))
            yield ""
        if self._ratios:
            yield from table(("ATOMIC", "this version", self._commit), self._ratios)
            yield ""

    def _time(self, case: Case, yardstick: str) -> None:
        turns = measure.in_workers(self._variants, worker.seconds, case, self._rounds)
        clock = {each: [turn.clock for turn in values] for each, values in turns.items()}
        series = self._column("ms", case, clock, 1000)
        self._ratio(case.name, series, yardstick if yardstick in series else "floor")
        if case is LARGE_REPLAY:
            processor = {each.name: [turn.processor for turn in values] for each, values in turns.items()}
            self._ratio(f"{case.name}, application's processor", processor, yardstick)

    def _column(self, unit: str, case: Case, measured: dict[Variant, list[float]], scale: float) -> Series:
        """Note and return what each variant adds to the view; of a replay, where no view runs, the whole."""
        # From the same process and round: two equal processes can differ by some percent.
        bare = {each.worker: values for each, values in measured.items() if each.path == UNPROTECTED}
        series, cells = {}, {}
        for each, values in measured.items():
            whole = case.replay or each.path == UNPROTECTED
            series[each.name] = values if whole else [a - b for a, b in zip(values, bare[each.worker], strict=True)]
            cells[each.name] = format(median(series[each.name]) * scale, ".2f" if whole else "+.2f")
        self._tables[unit][case.name] = cells
        return series

    def _ratio(self, what: str, series: Series, yardstick: str, mode: str = "ATOMIC") -> None:
        cells = (
            interval([series[name], series[yardstick]], lambda ours, theirs: median(ours) / median(theirs))
            for name in (mode, f"{self._commit}, {mode}")
        )
        self._ratios.append((f"{what} / {yardstick.partition(',')[0]}", *cells))
