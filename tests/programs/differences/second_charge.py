"""``python -m tests.programs.differences.second_charge``: check that the default programs find a known double charge.

An action hides the time-out of its payment, and the client then pays in the other way. 0.6.0 refuses that payment, and
0.7.0 charges it. To be fast, this plays only the programs that have such an action.
"""

import sys

from .__main__ import find_differences, play_on, show
from .programs import DEFAULT_SEEDS, WAYS_TO_PAY, generate

VERSIONS = ("0.6.0", "0.7.0")


def may_show_it(program):
    clicked = [program.actions[move.kind] for move in program.moves if move.kind in program.actions]
    names = {operation.name for action in clicked for operation in action.operations}
    return names >= set(WAYS_TO_PAY) and any(action.hides_timeout_at_start for action in clicked)


def shows_it(difference):
    ways = {charge.split()[0] for charge in difference.new.charges}
    hidden = set(difference.find_hidden_timeouts())
    return difference.is_second_charge and ways == set(WAYS_TO_PAY) and bool(ways & hidden)


def main():
    seeds = [seed for seed in DEFAULT_SEEDS if may_show_it(generate(seed))]
    found = list(filter(shows_it, find_differences(seeds, *play_on(VERSIONS, seeds))))
    if not found:
        sys.exit("No default program shows the second charge of 0.7.0, so the comparison would miss one like it.")
    show(found[0], VERSIONS)
    print(f"\nOf {len(seeds)} programs, these seeds show the second charge:", *(each.program.seed for each in found))


if __name__ == "__main__":
    main()
