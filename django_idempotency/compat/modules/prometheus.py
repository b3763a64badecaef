"""The metrics, with the label ``route`` beside ``endpoint``."""

from __future__ import annotations

from collections.abc import Iterator
from copy import copy

from prometheus_client import CollectorRegistry, Metric
from prometheus_client.registry import Collector

from django_idempotency.core.deprecation import warn
from django_idempotency.monitoring import prometheus

__all__ = ["registry"]

warn("django_idempotency.prometheus", "django_idempotency.monitoring.prometheus and the label endpoint")


class _WithRoutes(Collector):
    def collect(self) -> Iterator[Metric]:
        for family in map(copy, prometheus.registry().collect()):
            if family.name.startswith("django_idempotency_"):
                family.samples = [
                    each._replace(labels=each.labels | {"route": each.labels["endpoint"]})
                    if "endpoint" in each.labels
                    else each
                    for each in family.samples
                ]
            yield family


def registry() -> CollectorRegistry:
    """Return the registry to serve."""
    served = CollectorRegistry()
    served.register(_WithRoutes())
    return served
