"""How requests fare: counts, gauges, Prometheus, signs of broken clients, and reconciliation."""

from ..core.lazy_modules import import_attribute


def __getattr__(name: str) -> object:
    return import_attribute(__name__, name, ("broken_clients", "prometheus", "reconciling"))
