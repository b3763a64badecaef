"""Modules that have left ``claims``, whose ``__path__`` has this folder."""
