"""How arguments, parameters and results are stored. Start with ``codec``, which uses the other modules."""

from .registry import UnknownType

__all__ = ["UnknownType"]  # Pickles of 0.2.0 name it here.
