"""``python -m tests.programs.differences``: give the same generated programs to the latest release and the checkout."""

import os
import pickle
import subprocess
import sys
from argparse import ArgumentParser
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from example_project.demo.postgres import PostgresServer
from tests.support.repository.releases import RELEASES, ROOT, export

from .corrected import CORRECTED, Difference
from .programs import DEFAULT_SEEDS, generate

LATEST = list(RELEASES)[-1]


def play_on(versions, seeds):
    """Return the results of each version, which has a process and a PostgreSQL of its own."""
    with ExitStack() as stack:
        workers = {}
        for version in versions:
            folder = Path(stack.enter_context(TemporaryDirectory())).resolve()
            code = ROOT if version == "checkout" else export(RELEASES[version], folder / "release")
            # Only the package: a release has a folder `tests` too.
            (folder / "django_idempotency").symlink_to(code / "django_idempotency")
            server = PostgresServer()
            stack.callback(server.stop)
            command = [sys.executable, "-m", "tests.programs.differences.worker", server.url, *map(str, seeds)]
            environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(folder), str(ROOT)])}
            workers[folder] = stack.enter_context(subprocess.Popen(command, cwd=folder, env=environment))
            stack.callback(workers[folder].kill)
        if any(worker.wait() for worker in workers.values()):
            sys.exit("A worker has failed.")
        files = [stack.enter_context((folder / "results").open("rb")) for folder in workers]
        return [[pickle.load(file) for _ in seeds] for file in files]


def find_differences(seeds, all_olds, all_news):
    for seed, olds, news in zip(seeds, all_olds, all_news, strict=True):
        if olds != news:
            number = next(number for number, old in enumerate(olds) if old != news[number])
            yield Difference(generate(seed), number, olds, news)


def show(difference, versions):
    program = difference.program
    print(f"\nSeed {program.seed}: the model is {program.model!r}. The client prefers the {program.client_prefers}.")
    moves = program.moves[: difference.number + 1]
    for name in sorted({move.kind for move in moves} & set(program.actions)):
        plan = program.actions[name]
        print(f"  action {name}: mode {plan.mode}, transaction {plan.transaction}", *plan.steps, sep="\n      ")
    for number, move in enumerate(moves):
        print(f"  move {number}: {move.kind}" + (f", as move {move.repeats}" if move.repeats else ""))
        for version, result in zip(versions, (difference.olds[number], difference.news[number]), strict=True):
            print(
                f"      {version:>8}: sent {result.sent}, got {result.error or result.status} with {result.shown}; "
                f"order {result.order} at {result.version}, related {result.related}, calls {result.calls}"
            )
    if difference.is_second_charge:
        print(f"  A SECOND CHARGE: {versions[1]} has {difference.new.charges}, where {versions[0]} answers 412.")


def main():
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--old", choices=RELEASES, default=LATEST)
    parser.add_argument("--new", choices=[*RELEASES, "checkout"], default="checkout")
    parser.add_argument("--seed", type=int, default=DEFAULT_SEEDS.start, help="that of the first program")
    parser.add_argument("--programs", type=int, default=len(DEFAULT_SEEDS))
    options = parser.parse_args()
    versions = (options.old, options.new)
    seeds = range(options.seed, options.seed + options.programs)
    table = CORRECTED if versions == (LATEST, "checkout") else {}

    matches, failed = Counter(), 0
    for difference in find_differences(seeds, *play_on(versions, seeds)):
        names = [name for name, applies in table.items() if applies(difference)]
        matches.update(names)
        if not names:
            show(difference, versions)
            failed += 1
    print()
    for name in table:
        print(f"Corrected in {matches[name]} programs: {name}" if matches[name] else f"MATCHES NO PROGRAM: {name}")
    print(f"{len(seeds) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
