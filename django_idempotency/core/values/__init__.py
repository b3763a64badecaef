"""How arguments, parameters and results are stored. Start with ``codec``, which uses the other modules."""

from ..lazy_modules import import_export


def __getattr__(name: str) -> object:
    return import_export(__name__, name, {"UnknownType": ".registry.UnknownType"})  # Pickles of 0.2.0 name it here.
