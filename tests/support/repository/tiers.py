"""How much a run tests."""

TIERS = ("quick", "wide", "full", "thorough")
"""Each has the tests of those before it. A test belongs to the first, unless it is marked with the name of another."""

DATABASE_FOLDERS = (
    "tests/acceptance/concurrency",
    "tests/acceptance/crash",
    "tests/integration/claims",
    "tests/integration/recovery",
    "tests/integration/retention",
    "tests/integration/storage",
    "tests/packages/internals",
    "tests/releases",
)
"""What another database or another version of a package is most likely to change. ``--narrow`` keeps these."""
