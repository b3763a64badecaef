"""Report the views that ``protect()`` could not protect: at start-up, and when a request with a key reaches one."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from asgiref.sync import iscoroutinefunction, sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest
from django.urls import ResolverMatch, URLResolver

from ..claims.on_commit import report_after_commits
from ..conf import current
from ..core.request_outcomes import RequestOutcome
from ..core.scope import endpoint_name
from ..discovery.endpoints import READ_ONLY
from ..discovery.protections import ninja_inspection, protections_of
from ..discovery.views import Omission, find_unsafe_methods, inspect_view, omission_of
from ..http.layers import dotted_path, own_attribute
from ..http.requests import name_in_meta
from ..internals.django.urls import Pattern
from ..internals.proxies import ViewProxy
from ..notices import warn_once

_WAY_OUT = "Add IdempotencyMixin or a decorator to the view itself. If it needs no protection, name it in exclude."


def refuse_left_out(patterns: Iterable[Pattern]) -> None:
    """:raises ImproperlyConfigured: one of the views is neither protected nor excluded."""
    lines = sorted(set(_describe_left_out(patterns)))
    if lines:
        raise ImproperlyConfigured("\n".join(["protect(strict=True) cannot protect these views:", *lines, _WAY_OUT]))


def _describe_left_out(patterns: Iterable[Pattern], inherited: Omission | None = None) -> Iterator[str]:
    for pattern in patterns:
        omission = omission_of(pattern) or inherited
        if isinstance(pattern, URLResolver):
            yield from _describe_left_out(pattern.url_patterns, omission)
        elif omission and not omission.is_intended:
            for name in _find_unprotected(pattern.callback, omission).values():
                yield f"  {name}: {omission.reason}"


def _find_unprotected(callback: Any, omission: Omission) -> dict[str, str]:
    """Return the name of the view for each method that lacks protection. An operation of Ninja may have its own."""
    view = inspect_view(callback)
    if view.name.startswith(READ_ONLY):
        return {}
    ninja = ninja_inspection()
    operations = ninja and ninja.find_handlers(view)
    names = operations or dict.fromkeys(find_unsafe_methods(view), view.name)
    methods = set(omission.methods)
    for protection in protections_of([view]):
        methods -= {method for _, method in protection.endpoints}
    return {method: name for method, name in names.items() if method in methods}


class KeyWatcher:
    """Takes the place of ``resolve()`` of a URL pattern, to log and count the keys that its views ignore."""

    def __init__(self, original: Pattern, omission: Omission) -> None:
        self.original = original
        self._omission = omission
        self._unprotected: dict[tuple[str, str], dict[str, str]] = {}

    def __call__(self, path: str) -> ResolverMatch | None:
        match = self.original.resolve(path)
        if match and type(match.func) is not ViewProxy:  # An inner protect() may watch it already.
            match.func = ViewProxy(match.func, self._call_view)
        return match

    def _call_view(self, view: Callable[..., Any], request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        if request.method in self._omission.methods and name_in_meta(current().HEADER) in request.META:
            if iscoroutinefunction(view):
                return self._report_and_await(view, request, *args, **kwargs)
            self._report(view, request)
        return view(request, *args, **kwargs)

    async def _report_and_await(self, view: Any, request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        await sync_to_async(self._report)(view, request)
        return await view(request, *args, **kwargs)

    def _report(self, view: Any, request: HttpRequest) -> None:
        route = getattr(request.resolver_match, "route", "")
        place = (route, dotted_path(view))
        if place not in self._unprotected:
            self._unprotected[place] = _find_unprotected(view, self._omission)
        method = str(request.method)
        name = self._unprotected[place].get(method)
        if name is None or _needs_no_protection(route):
            return
        actions = own_attribute(view, "actions") or {}
        endpoint = endpoint_name(name, actions.get(method.lower()), method)
        warn_once(
            endpoint,
            "A request to %s has a key, but protect() has left the view out, so a retry runs again. %s %s",
            endpoint,
            self._omission.reason,
            _WAY_OUT,
        )
        report_after_commits(RequestOutcome.LEFT_OUT, endpoint)


def _needs_no_protection(route: str) -> bool:
    prefixes = current().UNPROTECTED
    if not prefixes:
        return False
    # Only here, since it imports the admin.
    from django.contrib.admindocs.views import simplify_regex

    return simplify_regex(route).startswith(prefixes)
