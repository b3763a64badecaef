"""How much a run tests."""

TIERS = ("quick", "wide", "full", "thorough")
"""Each has the tests of those before it. A test belongs to the first, unless it is marked with the name of another."""
