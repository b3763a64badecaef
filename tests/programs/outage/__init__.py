"""A shop recovers from the outage of a bank: ``python -m tests.programs.outage --help``."""
