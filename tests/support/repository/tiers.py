"""How much a run tests."""

TIERS = ("quick", "wide", "full", "thorough")
"""Each has the tests of those before it. A test belongs to the first, unless it is marked with the name of another."""

DATABASE_PATHS = (
    "tests/acceptance/concurrency",
    "tests/acceptance/crash",
    "tests/acceptance/scenarios/test_at_most_once.py",
    "tests/acceptance/scenarios/test_at_most_once_atomic_requests.py",
    "tests/acceptance/scenarios/test_atomic_requests.py",
    "tests/acceptance/scenarios/test_commits.py",
    "tests/acceptance/scenarios/test_generated_views.py",
    "tests/acceptance/scenarios/test_kept_writes.py",
    "tests/acceptance/scenarios/test_like_autocommit.py",
    "tests/acceptance/scenarios/test_transactions.py",
    "tests/integration/claims",
    "tests/integration/recovery",
    "tests/integration/retention",
    "tests/integration/storage",
    "tests/packages/internals",
    "tests/releases",
)
"""What another database or another version of a package is most likely to change. ``--narrow`` keeps these."""
