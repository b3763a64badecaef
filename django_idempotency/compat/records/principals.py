"""Format 1 named a user by their own model, also a proxy, and a user without a model by the bare name of its class."""

from __future__ import annotations

import sys
from collections import defaultdict
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db.models import Model
from django.urls import get_resolver

from ...core.keys import record_id
from ...scopes import find_root


def name_as_format_1(user: Any) -> str:
    if not getattr(user, "is_authenticated", False) or getattr(user, "pk", None) is None:
        return ""
    meta = getattr(user, "_meta", None)
    return f"{meta.label_lower if meta else type(user).__name__}:{user.pk}"


def rename_principals(keys: Any) -> None:
    """Move records to the scope that their user has now. Under the old one, no retry would find them.

    :raises ImproperlyConfigured: two classes of users have the name in a scope.
    """
    for old, names in _find_new_names().items():
        for pk, scope, key in keys.filter(scope__startswith=f"{old}:").values_list("id", "scope", "key"):
            if len(names) > 1:
                raise ImproperlyConfigured(
                    f"Idempotency keys belong to users of a class {old}, which may be any of {sorted(names)}. Rename "
                    "those that own no keys, and migrate again."
                )
            renamed = min(names) + scope[len(old) :]
            if not keys.filter(id=record_id(renamed, key)).exists():
                keys.filter(pk=pk).update(id=record_id(renamed, key), scope=renamed)


def _find_new_names() -> dict[str, set[str]]:
    """Return today's names for each old one that differs, of all classes of users that the project has imported."""
    if getattr(settings, "ROOT_URLCONF", None):
        get_resolver().url_patterns  # noqa: B018 - imports the views, and with them their authentication
    names = defaultdict(set)
    for module in [*sys.modules.values()]:
        for cls in [*getattr(module, "__dict__", {}).values()]:
            if not (issubclass(type(cls), type) and any("is_authenticated" in vars(base) for base in cls.__mro__)):
                continue
            if not issubclass(cls, Model):
                names[cls.__name__].add(f"{cls.__module__}.{cls.__qualname__}")
            elif not (meta := cls._meta).abstract and find_root(meta) is not meta:
                names[meta.label_lower].add(find_root(meta).label_lower)
    return names
