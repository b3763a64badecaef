"""Counts of instructions. Each contender gets a process, in which ``counted`` serves the ``rows``."""
