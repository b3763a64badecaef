"""What the tests of a project use: ``RetrySafety``, clients that send keys, and helpers for operations."""

from .clients import APIClient, AsyncClient, Client
from .operations import recover_operations, run_operation
from .retry_safety import NotTriedWarning, RetrySafety
from .trial import Report

__all__ = [
    "APIClient",
    "AsyncClient",
    "Client",
    "NotTriedWarning",
    "Report",
    "RetrySafety",
    "recover_operations",
    "run_operation",
]
