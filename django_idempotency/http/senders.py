"""Name what may choose the tenant of a request: its host, its tenant, its headers and its credential."""

from __future__ import annotations

from itertools import product
from typing import Any

from django.conf import settings
from django.http import HttpRequest
from django.http.request import split_domain_port

from ..core.fingerprint import Content, is_part_of_address
from ..scopes import name_lasting_credential

_TENANTS = (
    "TENANT", "ORG", "ORGANIZATION", "ORGANISATION", "WORKSPACE", "ACCOUNT", "COMPANY", "TEAM", "PROJECT", "SHOP",
    "STORE", "MERCHANT",
)  # fmt: skip

_TENANT_HEADERS = frozenset(
    f"HTTP_{prefix}{name}{suffix}"
    for prefix, name, suffix in product(("", "X_"), _TENANTS, ("", "ID", "_ID", "_UUID", "_SLUG", "_NAME", "_CODE"))
)
"""As ``request.META`` has them, such as ``X-Tenant`` and ``Organization-Id``."""


def name_sender(request: HttpRequest, view_request: Any, content: Content) -> str:
    """Return a text that differs for another tenant or caller, but not for a renewed token or another port."""
    meta = request.META
    tenant = getattr(request, "tenant", None)
    parts = (
        _read_host(meta),
        str(getattr(tenant, "pk", tenant)),
        sorted((name, meta[name]) for name in _TENANT_HEADERS.intersection(meta)),
        name_lasting_credential(view_request),
        content.principal,
        content.headers,
        [each for each in content.url_kwargs.items() if is_part_of_address(each[0]) and each[0] != "the path"],
    )
    return repr(parts)


def _read_host(meta: dict[str, Any]) -> str:
    """Not by ``get_host()``, which would refuse a request that the view serves without a key."""
    forwarded = meta.get("HTTP_X_FORWARDED_HOST") if settings.USE_X_FORWARDED_HOST else None
    host = forwarded or meta.get("HTTP_HOST") or meta.get("SERVER_NAME", "")
    return split_domain_port(host)[0] or host
