"""Keys for Django Ninja: a decorator for one operation, or for all of an API or a router."""

from .decorator import idempotent
from .routers import idempotency_exempt

__all__ = ["idempotency_exempt", "idempotent"]
