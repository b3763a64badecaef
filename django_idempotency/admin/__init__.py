"""The admin: keys, what a person can decide about them, and the dashboard. Django imports it for its registrations.

Every worker does so, though few serve a page. So what only a page needs is imported lazily.
"""

from importlib import import_module

from .model_admin import IdempotentModelAdmin

__all__ = ["IdempotentModelAdmin"]

import_module(".key_admin", __name__)  # Under -X lazy_imports=all, a statement whose name nobody uses does nothing.
