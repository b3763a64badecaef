"""``protect()``: copy a tree of URL patterns, with protected views in the place of those that it has."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from fnmatch import fnmatchcase
from typing import Any, overload

from django.core.exceptions import ImproperlyConfigured
from django.urls import URLPattern, URLResolver
from django.views import View

from ..core.policy import IdempotencyPolicy, PolicyError, build_policy
from ..discovery.views import Omission, inspect_view, omission_of
from ..http.layers import layers_of
from ..internals.django.urls import Pattern, ReverseOnly, is_ordinary, with_patterns, with_view
from .views import ViewProtector

Exclusion = str | Callable[..., Any]
Included = tuple[Any, str | None, str | None]

_LOGINS = (
    "django.contrib.auth.views",
    "knox.views",
    "rest_framework.authtoken.views",
    "rest_framework_simplejwt.views",
)
"""A replay of these views would lack its session cookie, or their records would hold tokens."""


@overload
def protect(
    urls: Included, policy: IdempotencyPolicy | None = None, *, exclude: Iterable[Exclusion] = (), **fields: Any
) -> Included: ...


@overload
def protect(
    urls: Sequence[Pattern],
    policy: IdempotencyPolicy | None = None,
    *,
    exclude: Iterable[Exclusion] = (),
    **fields: Any,
) -> list[Pattern]: ...


def protect(
    urls: Any, policy: IdempotencyPolicy | None = None, *, exclude: Iterable[Exclusion] = (), **fields: Any
) -> Any:
    """Return a copy of URL patterns whose views are safe to retry.

    A view that is already protected keeps its own policy. A view that cannot be protected is left unchanged, and a
    system check reports it.

    :param urls: the result of ``include()``, or a list of patterns such as ``router.urls``.
    :param exclude: view classes, view functions, and names of URLs. In a name, ``*`` stands for any text.
    :param fields: fields of the policy. They replace those of ``policy``.
    :raises PolicyError: a field is wrong, or is ``endpoint`` or ``verify``, which belong to one view.
    :raises ImproperlyConfigured: an exclusion matches no URL.
    """
    is_include = isinstance(urls, tuple) and len(urls) == 3 and not isinstance(urls[0], Pattern)
    patterns = getattr(urls[0], "urlpatterns", urls[0]) if is_include else urls
    if not isinstance(patterns, list | tuple) or not all(isinstance(each, Pattern) for each in patterns):
        raise TypeError(f"protect() takes include(...), or a list of URL patterns such as router.urls, not {urls!r}.")
    if isinstance(exclude, str) or not isinstance(exclude, Iterable):
        raise TypeError(f"exclude must be a list of views and names of URLs, not {exclude!r}.")

    copier = _PatternCopier(ViewProtector(_build_shared_policy(policy, fields)), list(exclude))
    copies = copier.copy_all(patterns, [urls[2]] if is_include and urls[2] else [])
    if copier.unmatched:
        raise ImproperlyConfigured(
            f"protect() finds no URL for {copier.unmatched[0]!r} in exclude. Pass a view, or the name of a URL, and "
            "not its path."
        )
    copies.append(ReverseOnly(list(patterns)))
    return (copies, *urls[1:]) if is_include else copies


def _build_shared_policy(policy: IdempotencyPolicy | None, fields: dict[str, Any]) -> IdempotencyPolicy:
    if not isinstance(policy, IdempotencyPolicy | None):
        raise TypeError(f"The policy of protect() must be an IdempotencyPolicy, not {policy!r}.")
    policy = build_policy(policy, fields)
    if policy.endpoint is not None:
        raise PolicyError("protect() takes no endpoint, since all views would share their keys. Set it on one view.")
    if policy.verify is not None:
        raise PolicyError(
            "protect() takes no verify, since views that it leaves out would lack it. Set it on each view."
        )
    return policy


class _PatternCopier:
    """Leaves the originals unchanged, because another part of the URLconf may include them too."""

    def __init__(self, protector: ViewProtector, exclusions: list[Exclusion]) -> None:
        self._protector = protector
        self._exclusions = self.unmatched = exclusions

    def copy_all(self, patterns: Iterable[Pattern], namespaces: list[str]) -> list[Pattern]:
        return [self._copy(pattern, namespaces) for pattern in patterns]

    def _copy(self, pattern: Pattern, namespaces: list[str]) -> Pattern:
        if isinstance(pattern, URLPattern) and (reason := self._find_exclusion(pattern, namespaces)):
            return self._omit(pattern, reason, is_intended=True)
        if omission_of(pattern):  # An inner protect() has decided.
            return pattern
        if not is_ordinary(pattern):
            return self._omit(pattern, "Its URL pattern has code of its own, which may check access.")
        if isinstance(pattern, URLResolver):
            inner = [*namespaces, pattern.namespace] if pattern.namespace else namespaces
            return with_patterns(pattern, self.copy_all(pattern.url_patterns, inner))
        try:
            return with_view(pattern, self._protector.protect(pattern.callback))
        except TypeError as refusal:
            return self._omit(pattern, str(refusal))

    def _find_exclusion(self, pattern: URLPattern, namespaces: list[str]) -> str | None:
        """Return why the URL is meant to have no protection, or None."""
        classes = getattr(inspect_view(pattern.callback).cls, "__mro__", ())
        views = [*classes, *layers_of(pattern.callback)]
        parts = [*namespaces, pattern.name or ""]
        names = [":".join(parts[start:]) for start in range(len(parts))]
        matched = [
            each
            for each in self._exclusions
            if (any(fnmatchcase(name, each) for name in names) if isinstance(each, str) else each in views)
        ]
        if matched:
            self.unmatched = [each for each in self.unmatched if each not in matched]
            return "It is named in exclude."
        if any(issubclass(base, View) and base.__module__ in _LOGINS for base in classes):
            return "It handles logins, passwords or tokens."
        return None

    def _omit(self, pattern: Pattern, reason: str, *, is_intended: bool = False) -> Pattern:
        marked = copy(pattern)
        vars(marked)["idempotency_omission"] = Omission(reason, self._protector.methods, is_intended)
        return marked
