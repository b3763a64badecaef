"""Read the key, the caller and the content of a request through the hooks of its REST framework view."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from types import MethodType
from typing import Any

from rest_framework.request import Request

from ..claims.keyed_request import KeyedRequest
from ..core.fingerprint import Content, JsonBody
from ..core.keys import check_built_key
from ..core.policy import ResolvedPolicy
from ..http.layers import dotted_path
from ..http.lifecycle import FrameworkAdapter
from ..http.plan import Plan
from ..http.requests import read_key
from ..internals.rest_framework import django_request
from .api_keys import API_KEYS, list_former_contents, name_api_keys
from .hooks import Hooks, has_key_hook, overrides, read_view_content
from .parsing import SMALLEST_SHARED, SharedBody
from .policies import actions_of


class ViewReader(FrameworkAdapter):
    """The methods of ``Guard`` that ``run_once`` calls before the claim, in this order."""

    _view: Hooks
    _api_keys: Sequence[str] = ()
    """The hashes of the caller's API keys. Set only for a caller without a user, whom the first hash then names."""
    _swapped_handler = ""
    """``Guard`` sets it to the name of the handler if ``initial`` has chosen another one than the URL leads to."""
    _shared_body: SharedBody | None = None

    def read_key(self, policy: ResolvedPolicy) -> str | None:
        if not has_key_hook(self._view):
            return read_key(django_request(self.view_request), policy.key, self.view_request)
        self._view._idempotency_policy_in_effect = policy  # noqa: SLF001 - the mixin's own
        key = self._view.get_idempotency_key(self.view_request, policy)
        return None if key is None else check_built_key(key)  # An override may return "" if there is none.

    def read_principal(self, policy: ResolvedPolicy) -> str | None:
        return self._view.get_idempotency_scope(self.view_request, policy)

    def has_scope_hook(self) -> bool:
        return overrides(type(self._view), "get_idempotency_scope")

    def name_client(self) -> str | None:
        if application := super().name_client():
            return application
        self._api_keys = name_api_keys(self._view, self.view_request)
        return self._api_keys[0] if self._api_keys else None

    def read_content(self, policy: ResolvedPolicy, principal: str | None) -> Content:
        view = self._view
        has_default_hooks = (
            getattr(view.get_idempotency_scope, "__func__", None) is Hooks.get_idempotency_scope
            and getattr(view.get_idempotency_fingerprint, "__func__", None) is Hooks.get_idempotency_fingerprint
        )
        if principal and policy.scope is None and has_default_hooks:
            # The principal already identifies the user, so skip a second look-up.
            content = read_view_content(view, self.view_request, policy, principal)
        else:
            content = view.get_idempotency_fingerprint(self.view_request, policy)
        if len(self._api_keys) > 1:
            # Customers may share the first API key, so compare all of them. They go into the fingerprint, because
            # adding them to the scope would change the ids of existing records.
            content = replace(content, url_kwargs={**content.url_kwargs, API_KEYS: " ".join(self._api_keys)})
        return replace(content, handler=self._swapped_handler) if self._swapped_handler else content

    def prepare_claim(self, plan: Plan, keyed: KeyedRequest) -> None:
        super().prepare_claim(plan, keyed)
        if API_KEYS in keyed.content.url_kwargs:
            keyed.equivalents = partial(list_former_contents, keyed.content, keyed.equivalents)
        body = keyed.content.body
        if isinstance(body, JsonBody) and len(body.raw) >= SMALLEST_SHARED:
            self._shared_body = SharedBody(self.view_request, plan)
            keyed.content = replace(keyed.content, body=self._shared_body.parse_for_fingerprint(body))


def name_if_swapped(view: Hooks, request: Request, method: str, handler: Callable[..., Any]) -> str:
    """Return the handler's name if ``initial`` has swapped it, or "". The fingerprint must include that choice."""
    routed = actions_of(view).get(method)
    action = getattr(view, "action", None) if routed else None  # Only viewsets reserve this name.
    usual = getattr(type(view), routed or method, None)
    is_same = type(handler) is MethodType and handler.__func__ is usual and handler.__self__ is view
    is_routed = action == routed and method == (request.method or "").lower()
    if is_routed and (is_same or _name_handler(handler, view) == _name_handler(usual, view)):
        return ""
    return f"{method} {_name_handler(handler, view)} {action}"


def _name_handler(handler: Any, view: Hooks) -> str:
    """Return the name of a handler, and the class of its object. Two classes may inherit one method."""
    while type(handler) is partial:
        handler = handler.func
    name = getattr(handler, "__name__", "")
    default_owner = view if name else handler  # A callable object has no name.
    owner = getattr(handler, "__self__", default_owner)
    cls = owner if isinstance(owner, type) else type(owner)
    return f"{name} {dotted_path(handler)} {dotted_path(cls)}"
