"""The records of each released format, under today's code. The releases are taken from git."""
