"""``IdempotencyMixin``: its checks when a view is made, and the methods that a project can override."""

from __future__ import annotations

from collections.abc import Mapping
from inspect import getattr_static, isfunction
from typing import TYPE_CHECKING, Any

from asgiref.sync import iscoroutinefunction
from django.http import HttpRequest, HttpResponse
from django.http.response import HttpResponseBase
from django.views import View
from rest_framework.negotiation import DefaultContentNegotiation
from rest_framework.request import Request
from rest_framework.settings import api_settings
from rest_framework.versioning import NamespaceVersioning, QueryParameterVersioning, URLPathVersioning
from rest_framework.views import APIView

from ..core.arguments import find_misfit
from ..core.errors import IdempotencyError
from ..core.fingerprint import Content
from ..core.policy import SAFE_METHODS, UNSAFE_METHODS, IdempotencyPolicy, ResolvedPolicy
from ..http.bodies import keep_readable
from ..http.layers import layers_of
from ..http.problems import problem_response
from ..http.requests import has_key, read_content, read_key
from ..http.validation import ASYNC_REST, find_access_decorator
from ..scopes import by_user, caller_of
from .guard import Guard, is_guarded, require_guard
from .policies import actions_of, find_called, find_marks, mark_of
from .schema import show_contract

if TYPE_CHECKING:
    _Base = APIView
else:
    _Base = object


# No docstring: drf-spectacular would publish it as the description of every endpoint. The text is in
# docs/reference/api.md.
class IdempotencyMixin(_Base):
    idempotency_policy: IdempotencyPolicy | None = IdempotencyPolicy()

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        _validate_order(cls)
        _validate_nothing_hidden(cls)
        if not isinstance(cls.idempotency_policy, IdempotencyPolicy | None):
            raise TypeError(f"{cls.__name__}.idempotency_policy must be an IdempotencyPolicy or None.")
        _validate_marks(cls)
        hook = getattr_static(cls, "get_idempotency_key")
        if isfunction(hook) and find_misfit(hook, "self", "request", "policy"):
            from ..compat.hooks import adapt_key_hook

            adapt_key_hook(cls)

    @classmethod
    def as_view(cls, *args: Any, **initkwargs: Any) -> Any:
        view = super().as_view(*args, **initkwargs)
        if IdempotencyMixin.dispatch in layers_of(cls.dispatch):
            # Django copies the marks of decorators from there, such as those that a middleware restricts access by.
            vars(view).update({**vars(super().dispatch), **vars(view)})
        _validate_handlers(cls, getattr(view, "actions", None))
        show_contract(cls)
        return view

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        in_header = has_key(request)
        elsewhere = not in_header and _may_have_key_elsewhere(self)
        # Authentication and permissions may read the body before it is known which policy an override chooses.
        if in_header or elsewhere or overrides(type(self), "get_idempotency_policy"):
            keep_readable(request)
        return Guard(self, request, key_elsewhere=elsewhere).call(super().dispatch, args, kwargs)

    def initial(self, request: Request, *args: Any, **kwargs: Any) -> None:
        super().initial(request, *args, **kwargs)
        if not is_guarded(self) and has_key(request, elsewhere=_may_have_key_elsewhere(self)):
            require_guard(self, request)

    # A project can override the following methods. They are called in this order.

    def get_idempotency_policy(self) -> IdempotencyPolicy | None:
        """Return the policy for this request, or None to leave it unprotected. GET, HEAD and OPTIONS do not ask for it.

        The fields that ``@idempotent`` sets on the handler replace those of this policy. Such a handler is protected
        even if this returns None: its other fields are those of ``idempotency_policy`` then.
        """
        return self.idempotency_policy

    def get_idempotency_key(self, request: Request, policy: ResolvedPolicy | None = None) -> str | None:
        """Return the client's key, or None. A text gets 400 unless it has 1 to 255 printable ASCII characters.

        To read the key from another place, set ``key`` in the policy instead of overriding this method. The OpenAPI
        schema and the refusal of a request without a key name only the place in the policy. An override that reads the
        body must leave it readable for the view, and catch its own errors under ``OBSERVE_ONLY``.

        :raises MalformedKey: the request has a value for the key that is no key.
        """
        if policy is None:
            from ..compat.hooks import find_omitted_policy

            policy = find_omitted_policy(self)
        return read_key(_django_request(request), policy.key, request)

    def get_idempotency_scope(self, request: Request, policy: ResolvedPolicy) -> str | None:
        """Return the principal that the key belongs to. If it is empty, the request is refused."""
        return (policy.scope or caller_of)(request)

    def get_idempotency_fingerprint(self, request: Request, policy: ResolvedPolicy) -> Content:
        """Return what a retry with the same key must repeat."""
        # A retry may ask for another format or version of the response. If the view does not choose them by the URL, an
        # argument named "format" or "version" means something else, and is compared.
        scheme = getattr(request, "versioning_scheme", None)  # An initial() without super() has not set it.
        scheme = scheme if getattr(scheme, "allowed_versions", None) else None
        suffix, override = _find_format(self, request)
        in_path = scheme.version_param if isinstance(scheme, URLPathVersioning) else None
        in_query = scheme.version_param if isinstance(scheme, QueryParameterVersioning) else None
        return read_content(
            _django_request(request),
            lambda: by_user(request),
            self.args,
            self.kwargs,
            policy,
            seen=request,
            skip_arguments=(suffix, in_path),
            skip_parameters=(override, in_query),
            suffix=f".{self.kwargs[suffix]}" if self.kwargs.get(suffix) else None,
            version=request.version if isinstance(scheme, NamespaceVersioning) else self.kwargs.get(in_path),
        )

    def get_idempotency_error_response(self, error: IdempotencyError) -> HttpResponse:
        """Return the response to a refused request: a problem document (RFC 9457), or a page for a browser."""
        renderer = getattr(self.request, "accepted_renderer", None)
        return problem_response(error, html=getattr(renderer, "media_type", None) == "text/html")

    def idempotent_transaction_began(self, request: Request) -> None:
        """Repeat what authentication set by ``SET LOCAL``.

        In LEASED mode, the effect has a transaction of its own. In PHASED mode, each phase of an operation has one, and
        this is called in all of them. A sweeper does not call it.
        """


def _django_request(request: Request) -> HttpRequest:
    return request._request  # noqa: SLF001 - the REST framework has no public name for it


def _find_format(view: IdempotencyMixin, request: Request) -> tuple[str | None, str | None]:
    """Return the names of the URL's argument and query parameter. Each is None unless it has chosen the renderer."""
    is_usual = (
        not overrides(type(view), "perform_content_negotiation")
        and type(view.get_content_negotiator()).select_renderer is DefaultContentNegotiation.select_renderer
    )
    chosen = getattr(getattr(request, "accepted_renderer", None), "format", None) if is_usual else None
    argument, parameter = api_settings.FORMAT_SUFFIX_KWARG, api_settings.URL_FORMAT_OVERRIDE
    if suffix := view.kwargs.get(argument):
        return argument if suffix == chosen else None, None
    return None, parameter if chosen and request.query_params.get(parameter) == chosen else None


def _may_have_key_elsewhere(view: IdempotencyMixin) -> bool:
    """Return ``True`` if the key may be outside the header, such as in the body, ``False`` otherwise."""
    cls: type = type(view)
    if overrides(cls, "get_idempotency_key"):
        return True
    names = actions_of(view).values() or [method.lower() for method in UNSAFE_METHODS]
    policies = [view.idempotency_policy, *(mark.policy for name in names for mark in find_marks(cls, name))]
    return any(policy is not None and policy.key is not None for policy in policies)


def overrides(cls: type, name: str) -> bool:
    """Return ``True`` if a view class overrides a method of the mixin or of ``APIView``, ``False`` otherwise."""
    original = getattr(IdempotencyMixin, name, None) or getattr(APIView, name)
    return getattr(cls, name) is not original


# --- validation when a view class is made ---


def _validate_order(cls: type) -> None:
    """:raises TypeError: requests would not reach the mixin, because another base class comes before it."""
    for base in cls.__mro__[: cls.__mro__.index(IdempotencyMixin)]:
        if not issubclass(base, IdempotencyMixin) and (issubclass(base, View) or "as_view" in vars(base)):
            raise TypeError(
                f"{cls.__name__}: IdempotencyMixin must come before {base.__name__} among the base classes, "
                "or requests could run unprotected."
            )
    if issubclass(cls, View) and not issubclass(cls, APIView):
        raise TypeError(
            f"{cls.__name__} is not a REST framework view: use idempotent_view from django_idempotency.http."
        )


def _validate_nothing_hidden(cls: type) -> None:
    """:raises TypeError: a base class has a policy or a hook, and the default of the mixin comes before it."""
    hooks = [name for name in vars(IdempotencyMixin) if "idempoten" in name]
    if overrides(cls, "idempotency_policy"):  # An override of a method would reach the default by super().
        hooks.remove("idempotency_policy")
    for base in cls.__mro__[cls.__mro__.index(IdempotencyMixin) + 1 :]:
        if hidden := [name for name in hooks if name in vars(base)]:
            raise TypeError(
                f"{cls.__name__}: IdempotencyMixin comes before {base.__name__}, and hides its {hidden[0]}. "
                f"Let {base.__name__} inherit from the mixin instead."
            )


def _validate_marks(cls: type) -> None:
    """:raises TypeError: ``@idempotent`` is on a method where it has no effect."""
    for name, attribute in vars(cls).items():
        if not callable(attribute) or mark_of(attribute) is None:  # Another attribute may be lazy, and run a query.
            continue
        mapping = getattr(attribute, "mapping", None)
        methods = {method.upper() for method in mapping} if mapping else {name.upper()}
        if methods <= SAFE_METHODS or name in ("dispatch", "initial", "as_view"):
            raise TypeError(
                f"@idempotent on {cls.__name__}.{name}: a key has no effect there. "
                "Put it on a handler of an unsafe method (post, put, patch, delete, create, or an @action)."
            )


def _validate_handlers(cls: type, actions: Mapping[str, str] | None) -> None:
    """:raises TypeError: a handler is asynchronous, or a decorator of it checks access, which a replay would skip."""
    handlers = {method.lower(): method.lower() for method in ("GET", *UNSAFE_METHODS)} | dict(actions or {})
    # One asynchronous method of any name makes a whole viewset of adrf asynchronous.
    is_async = getattr(cls, "view_is_async", False)
    for method, name in handlers.items():
        handler = getattr(cls, name, None)
        if is_async or iscoroutinefunction(handler):
            raise TypeError(f"{cls.__name__}: {ASYNC_REST}")
        called = find_called(cls, name) if method.upper() in UNSAFE_METHODS else ()
        if found := find_access_decorator(*called):
            raise TypeError(
                f"{found} checks access inside {cls.__name__}.{name}, so a replay would skip it. Use "
                "permission_classes instead."
            )
