"""Count the calls of Python functions, which say how much work is done, however busy the machine is."""

import cProfile
from collections import Counter


def count_calls(work):
    """Return how often ``work`` has called each function that is written in Python, by its name."""
    with cProfile.Profile(builtins=False) as profile:
        work()
    calls = Counter()
    for entry in profile.getstats():
        if not isinstance(entry.code, str):  # Newer Pythons list built-in functions too, by their names.
            calls[entry.code.co_name] += entry.callcount
    return calls
