"""A project that runs unchanged on each released format and on today's code. It imports nothing from ``tests``."""
