"""Name a caller of djangorestframework-api-key. Its permission sets neither ``request.user`` nor ``request.auth``."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from ..internals.rest_framework import find_operands
from ..scopes import by_credential


def checks_api_key(permission_class: Any) -> bool:
    return any(base.__name__ == "BaseHasAPIKey" for base in getattr(permission_class, "__mro__", ()))


def name_api_key(view: Any, request: Any) -> str | None:
    """Return a hash of the whole key. Only who knows a key can have its name, so this need not verify it again."""
    for permission in find_operands(view.get_permissions()):
        if checks_api_key(type(permission)) and (key := permission.get_key(request)):
            return by_credential(SimpleNamespace(auth=key))
    return None
