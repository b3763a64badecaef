"""Modules that have left ``drf``, whose ``__path__`` has this folder."""
