"""The admin: records, what a person can decide about them, and the dashboard.

Django imports this package in every worker, though few serve its pages. So what only a page needs is imported lazily.
"""

from importlib import import_module

from .model_admin import IdempotentModelAdmin

__all__ = ["IdempotentModelAdmin"]

import_module(".key_admin", __name__)  # Registers the admin. Under -X lazy_imports=all, "import" would not do so.
