"""Helpers that the tests of several folders use. Their fixtures are in ``tests/fixtures``."""
