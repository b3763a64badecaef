"""The former place of ``Reconciliation``."""

from __future__ import annotations

from django_idempotency.core.deprecation import warn
from django_idempotency.monitoring.reconciling import Reconciliation

__all__ = ["Reconciliation"]

warn("django_idempotency.support.reconciling", "django_idempotency.monitoring.reconciling")
