"""The admin: keys, what a person can decide about them, and the dashboard. Django imports it for its registrations.

Every worker does so, though few serve a page. So what only a page needs is imported lazily.
"""

from . import key_admin  # noqa: F401
from .model_admin import IdempotentModelAdmin

__all__ = ["IdempotentModelAdmin"]
