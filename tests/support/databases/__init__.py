"""Databases and stores of a test's own, and the rows that it fills them with."""
