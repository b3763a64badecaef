"""The same requests under each package, and under none.

Each contender gets a database and ``processes`` of its own, in which ``served`` sends the ``rows``. The commands
``instructions``, ``round_trips`` and ``latency`` measure them, and ``summary`` takes some rows from each.
"""
