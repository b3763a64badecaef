"""Find the views of a project, and their protections by ``idempotent_view``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from inspect import unwrap
from itertools import chain
from types import FunctionType
from typing import Any

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, transaction
from django.db.models import Manager, Model, QuerySet
from django.db.models.base import ModelBase
from django.urls import URLPattern, URLResolver, get_resolver
from django.views import View

from ..conf import current
from ..core.policy import UNSAFE_METHODS, IdempotencyPolicy
from ..http.layers import dotted_path, is_dummy, is_protected, layers_of, own_attribute
from ..http.validation import mentions
from ..internals.django.decorators import decorators_in, required_methods
from ..internals.django.querysets import named_database


@dataclass(frozen=True)
class Omission:
    """Why ``protect()`` has left a URL pattern as it is.

    :param methods: those that it would have protected.
    :param is_intended: the URL is excluded, by the project or by default.
    """

    reason: str
    methods: frozenset[str]
    is_intended: bool


@dataclass(frozen=True)
class ViewInUse:
    """A view in the URLconf.

    :param callback: what Django calls, with all decorators.
    :param view: the layer of ``callback`` that is a protected or class-based view, or ``callback`` itself.
    :param routes: the patterns of its URLs, as the URLconf has them.
    :param is_in_admin: it is a page of an ``AdminSite``.
    """

    callback: Any
    view: Any
    routes: tuple[str, ...]
    is_in_admin: bool
    omission: Omission | None = None

    @property
    def name(self) -> str:
        return dotted_path(self.cls or self.view)

    @property
    def cls(self) -> Any:
        return own_attribute(self.view, "cls") or own_attribute(self.view, "view_class")

    @property
    def is_protected_method(self) -> bool:
        """``True`` for a method under ``method_decorator`` whose class is no view, such as a ``ModelAdmin``."""
        # method_decorator copies the attributes from its dummy.
        return self.cls is None and is_dummy(own_attribute(self.view, "idempotency_origin"))

    @property
    def has_unreached_protection(self) -> bool:
        """``True`` if its only protection is in a ``dispatch`` that seems to be skipped, ``False`` otherwise."""
        return not find_protections(self) and _find_protected_dispatch(getattr(self.cls, "__mro__", ())) is not None

    @property
    def outer_transactions(self) -> set[str]:
        """The databases on which ``atomic()`` is around the view outside its protection."""
        origin = own_attribute(self.view, "idempotency_origin")
        if getattr(self.cls, "revision_atomic", False) and not own_attribute(origin, "view_class"):
            return {getattr(self.cls, "revision_using", None) or DEFAULT_DB_ALIAS}  # RevisionMixin of django-reversion
        handlers = [each for *_, each in find_handlers(self)]
        handlers += [self.view] if self.is_protected_method else []
        # as_view() copies the attributes of dispatch, so the layers of both lead to what the protection is around.
        methods = filter(is_protected, (_find_protected_dispatch(reached_classes(self.cls)), *handlers))
        stacks = [[*layers_of(each)] for each in methods]
        protected = [[*filter(is_protected, stack)][-1] for stack in stacks]
        inside = {id(layer) for each in (origin, *protected) for layer in layers_of(each)}
        outside = [layer for layer in chain(layers_of(self.callback), *stacks) if id(layer) not in inside]
        dispatches = _outer_dispatches(self)
        outside += chain(*map(layers_of, dispatches), *map(_listed_above_protection, protected))
        return find_transactions(outside, around=[self.view, *protected, *dispatches])


@dataclass(frozen=True)
class Protection:
    """The handlers of a view that share a policy.

    :param endpoints: pairs of a name and a method. The names are part of the scopes of keys.
    :param identity: identifies the view. No other view should have the same names.
    :param own_scope: the view overrides ``get_idempotency_scope``.
    :param asks_middleware: a middleware authenticates the callers, and not the view.
    :param anonymous: why callers can be anonymous, if that is certain.
    :param skips_decorator: the view lets everybody in, and a replay skips a decorator of its handler.
    :param skipped_guard: the module of a decorator of its handler that is known to check access.
    :param models: the models that the view names, as ``find_named_models`` returns them.
    :param meant_for: the methods of the handlers that it was declared for. Empty if other views may inherit it too.
    """

    view: str
    policy: Any
    endpoints: frozenset[tuple[str, str]]
    identity: int
    own_scope: bool = False
    asks_middleware: bool = False
    anonymous: str | None = None
    skips_decorator: bool = False
    skipped_guard: str | None = None
    models: frozenset[Any] = frozenset()
    meant_for: frozenset[str] = frozenset()


def views_in_use() -> list[ViewInUse]:
    """Return each view of ROOT_URLCONF once. Other URLconfs (``request.urlconf``) are not checked."""
    if not getattr(settings, "ROOT_URLCONF", None):
        return []
    found: dict[tuple[int, Omission | None], ViewInUse] = {}
    for view in _find_views(get_resolver()):
        known = found.get(key := (id(view.callback), view.omission))
        found[key] = replace(known, routes=known.routes + view.routes) if known else view
    return list(found.values())


def inspect_view(callback: Any) -> ViewInUse:
    """Return a view without its place in the URLconf."""
    return ViewInUse(callback, _find_view(callback), (), is_in_admin=False)


def omission_of(pattern: object) -> Omission | None:
    omission: Omission | None = own_attribute(pattern, "idempotency_omission")
    return omission


def original_of(view: Any) -> Any:
    """Return the class that ``protect()`` has replaced by this one, or else ``view``."""
    return own_attribute(view, "idempotency_replaces") or view


def find_protections(view: ViewInUse) -> list[Protection]:
    """Return the protections by ``idempotent_view``: that of the whole view, or of each handler that it decorates."""
    dispatch = _find_protected_dispatch(reached_classes(view.cls))
    policy = own_attribute(view.view, "idempotency_policy") or own_attribute(dispatch, "idempotency_policy")
    origin = view.cls or own_attribute(view.view, "idempotency_origin")
    name = view.name if view.is_protected_method else dotted_path(origin)
    is_inherited = dispatch is not None and dispatch is not own_attribute(view.cls, "dispatch")
    found = [(name, policy, {*UNSAFE_METHODS}, set() if is_inherited else find_unsafe_methods(view))]
    for method, handler, function in find_handlers(view):
        found.append((f"{name}.{handler}", own_attribute(function, "idempotency_policy"), {method}, {method}))
    return [
        Protection(
            view=each,
            policy=policy,
            endpoints=frozenset(
                (policy.endpoint or name, method)
                for method in methods.intersection(policy.methods or current().METHODS)
            ),
            identity=id(own_attribute(view.view, "idempotency_identity") or original_of(origin)),
            asks_middleware=True,
            models=find_named_models(getattr(view.cls, "model", None), getattr(view.cls, "queryset", None)),
            meant_for=frozenset(meant_for),
        )
        for each, policy, methods, meant_for in found
        if isinstance(policy, IdempotencyPolicy)
    ]


def find_named_models(*values: Any) -> frozenset[tuple[type[Model], str | None]]:
    """Return the models among ``values``, and those of querysets. An attribute named ``model`` may be anything.

    Each comes with the database that ``using()`` has named, or None.
    """
    found = [(each.model, named_database(each)) for each in values if issubclass(type(each), QuerySet | Manager)]
    found += [(each, None) for each in values]
    return frozenset(pair for pair in found if issubclass(type(pair[0]), ModelBase))


def find_handlers(view: ViewInUse) -> Iterator[tuple[str, str, Any]]:
    """Yield the method, the name and the function of each handler of an unsafe method of a class-based view."""
    actions = own_attribute(view.view, "actions")
    pairs = actions if isinstance(actions, dict) else {method: method for method in View.http_method_names}
    for method, name in pairs.items():
        handler = getattr(view.cls, name, None)
        if method.upper() in UNSAFE_METHODS and method in getattr(view.cls, "http_method_names", ()) and handler:
            yield method.upper(), name, handler


def find_unsafe_methods(view: ViewInUse) -> set[str]:
    """Return the unsafe methods that a view takes: all of them, if it is a function without ``require_POST`` or so."""
    methods = set(UNSAFE_METHODS)
    if names := getattr(view.cls, "http_method_names", None):
        allowed = {method for method in methods if method.lower() in names}
        methods = allowed if _answers_in_dispatch(view) else {method for method, _, _ in find_handlers(view)}
    return methods.intersection(*filter(None, map(required_methods, layers_of(view.callback))))


def _answers_in_dispatch(view: ViewInUse) -> bool:
    """Return ``True`` for a class with its own ``dispatch`` and no handlers, as for GraphQL, ``False`` otherwise."""
    methods = set(View.http_method_names) - {"options"}  # Each view inherits that one.
    if own_attribute(view.view, "actions") or any(hasattr(view.cls, method) for method in methods):
        return False
    package = dotted_path(getattr(view.cls, "dispatch", View.dispatch)).partition(".")[0]
    return package not in {"django", "django_idempotency", "rest_framework"}


def find_transactions(layers: Sequence[Any], around: Iterable[Any]) -> set[str]:
    """Return the databases on which these layers of a view open a transaction around one of the given callables."""
    handlers = {id(unwrap(each)) for each in around}
    # A decorator may also call a function that has a transaction of its own, as user_passes_test does with its test.
    aside = {id(inner) for layer in layers if _wraps_other_function(layer, handlers) for inner in layers_of(layer)}
    blocks = (each for each in layers if each is transaction.atomic or isinstance(each, transaction.Atomic))
    return {own_attribute(block, "using") or DEFAULT_DB_ALIAS for block in blocks if id(block) not in aside}


def _wraps_other_function(layer: Any, handlers: set[int]) -> bool:
    """Return ``True`` for a wrapper that leads neither to a ``dispatch`` nor to a handler, ``False`` otherwise."""
    if not own_attribute(layer, "__wrapped__") or dotted_path(layer).endswith(".dispatch"):
        return False
    return handlers.isdisjoint(map(id, layers_of(layer)))


def _listed_above_protection(layer: Any) -> Sequence[Any]:
    """Return the decorators that one ``method_decorator`` puts around ``idempotent_view``."""
    listed = decorators_in(layer)
    ours = (place for place, each in enumerate(listed) if dotted_path(each).startswith("django_idempotency."))
    return listed[next(ours, len(listed)) :]


def _find_views(
    resolver: Any, prefix: str = "", *, in_admin: bool = False, inherited: Omission | None = None
) -> Iterator[ViewInUse]:
    for pattern in resolver.url_patterns:
        route, omission = f"{prefix}{pattern.pattern}", omission_of(pattern) or inherited
        if isinstance(pattern, URLResolver):
            yield from _find_views(pattern, route, in_admin=in_admin or _is_admin_site(pattern), inherited=omission)
        elif isinstance(pattern, URLPattern):
            yield ViewInUse(pattern.callback, _find_view(pattern.callback), (route,), in_admin, omission)


def _is_admin_site(resolver: URLResolver) -> bool:
    """Return ``True`` for the URLs of an ``AdminSite``, ``False`` otherwise."""
    # An API for staff may be called "admin" too, and a project may wrap the views of a site. So look for this URL.
    return resolver.app_name == "admin" and any(view.routes[0].endswith("jsi18n/") for view in _find_views(resolver))


def _find_view(callback: Any) -> Any:
    marks = ("idempotency_policy", "cls", "view_class")
    return next((layer for layer in layers_of(callback) if any(own_attribute(layer, name) for name in marks)), callback)


def _outer_dispatches(view: ViewInUse) -> list[Any]:
    """Return each ``dispatch`` of a protected view that begins before the key is claimed."""
    dispatches = [vars(base).get("dispatch") for base in reached_classes(view.cls)]
    if protected := _find_protected_dispatch(reached_classes(view.cls)):
        return dispatches[: dispatches.index(protected)]
    # The protection is around the whole class, or else around its handlers, as that of the mixin is.
    return [] if own_attribute(view.view, "idempotency_origin") else dispatches


def reached_classes(cls: Any) -> Iterator[type]:
    """Yield the classes of a view, without those whose ``dispatch`` seems never to be called."""
    classes = [*getattr(cls, "__mro__", ())]
    while classes:
        yield (base := classes.pop(0))
        dispatch = vars(base).get("dispatch")
        if base is View:
            return
        if not isinstance(dispatch, FunctionType) or mentions(dispatch, "super"):
            continue
        if mentions(dispatch, "dispatch"):  # It names the next class itself.
            classes = classes[next((n for n, each in enumerate(classes) if mentions(dispatch, each.__name__)), 0) :]
        elif not _has_method_that_dispatches(cls):
            return


def _has_method_that_dispatches(cls: type) -> bool:
    members = (member for base in cls.__mro__ for name, member in vars(base).items() if name != "dispatch")
    # isinstance() would evaluate a lazy object.
    return any(type(member) is FunctionType and mentions(member, "dispatch") for member in members)


def _find_protected_dispatch(classes: Iterable[type]) -> Any:
    """Return the first ``dispatch`` under ``idempotent_view``, or None. A subclass may override it."""
    dispatches = (vars(base).get("dispatch") for base in classes)
    return next(filter(is_protected, dispatches), None)
