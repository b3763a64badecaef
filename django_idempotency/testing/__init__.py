"""What the tests of a project use: ``RetrySafety``, and clients that send keys."""

from .clients import APIClient, AsyncClient, Client
from .retry_safety import NotTriedWarning, Report, RetrySafety

__all__ = ["APIClient", "AsyncClient", "Client", "NotTriedWarning", "Report", "RetrySafety"]
