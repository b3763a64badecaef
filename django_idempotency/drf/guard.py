"""Guard the handlers of a REST framework view for one request.

The guard runs between ``initial`` and the handler, so authentication, permissions and throttles are checked before the
key is claimed. It seals the response that ``finalize_response`` returns, including the project's changes.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial, wraps
from types import MethodType
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse, RawPostDataException, UnreadablePostError
from django.http.response import HttpResponseBase
from django.utils import functional
from rest_framework import exceptions
from rest_framework.renderers import BrowsableAPIRenderer
from rest_framework.request import Request
from rest_framework.views import APIView

from ..claims.claim import find_current_claim
from ..claims.claiming import KeyedRequest
from ..core.errors import IdempotencyError, MalformedKey, TransactionConflict
from ..core.fingerprint import Content, JsonBody
from ..core.keys import check_sent_key
from ..core.policy import UNSAFE_METHODS, ResolvedPolicy
from ..core.scope import endpoint_name
from ..http.atomic_requests import leads_to, transactions_of
from ..http.bodies import has_broken_off, stop_buffering
from ..http.layers import dotted_path
from ..http.lifecycle import FrameworkAdapter
from ..http.plan import Plan
from ..http.requests import has_key, read_key, read_method_overrides
from ..internals.django.responses import post_render_callbacks
from ..internals.rest_framework import django_request
from ..transactions.errors import is_connection_failure
from .api_keys import API_KEYS, list_former_contents, name_api_keys
from .compact import with_compact_records
from .hooks import Hooks, overrides, read_view_content
from .parsing import SMALLEST_SHARED, SharedBody
from .policies import actions_of, find_plan
from .responses import (
    DENIALS,
    call_post_render_callbacks,
    fill_placeholder,
    finalize_plainly,
    make_placeholder,
    put_result,
    render_as_view,
    render_data,
    represent_page,
)

Handler = Callable[..., HttpResponseBase]

logger = logging.getLogger("django_idempotency")

_PROPERTIES = (property, cached_property, functional.cached_property)

_UNSAFE = frozenset(map(str.lower, UNSAFE_METHODS))

_INCOMPLETE = "The body is incomplete."

DEFERRED_GUARD = "_idempotency_deferred_guard"
"""The attribute of a view that holds its guard until ``initial`` has shown whether the request needs one."""


class Guard(FrameworkAdapter):
    """Handles the key of one request to ``view``.

    :param key_elsewhere: the key may be outside the header. The policy, which may depend on the caller, decides later.
    """

    put_result = staticmethod(put_result)
    _shared_body: SharedBody | None = None
    _api_keys: Sequence[str] = ()
    """The hashes of the caller's API keys, if the first one is their name."""

    def __init__(
        self,
        view: Hooks,
        request: HttpRequest,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        *,
        key_elsewhere: bool,
    ) -> None:
        transactions = transactions_of(
            request,
            partial(leads_to, view=type(view)),
            on_reopen=lambda: view.idempotent_transaction_began(view.request),
        )
        super().__init__(request, args, kwargs, transactions)
        self._view = view
        self.render = partial(render_data, view)
        self._key_elsewhere = key_elsewhere
        self._sent_method = (request.method or "").lower()
        self._patched = {"initial", "handle_exception"}
        """The names of the view's attributes that this guard has replaced."""
        self._original_attributes = vars(view).copy()
        """The view's original attributes. Not a local variable, which error reports would show."""
        self._calls = 0
        """How often a handler was called. A ``dispatch`` may call one for each item of a list."""
        self._is_running = False
        """Whether a handler is running now."""
        self._handled_exception = False
        """Whether ``handle_exception`` has run. The status cannot tell: some projects send errors with status 200."""
        self._replacement: HttpResponse | None = None
        """A recorded response or a refusal, which is sent instead of the response of the view."""
        self._claim_error: Callable[[], Exception] = TransactionConflict
        """Returns the error that has prevented the claim."""
        self._swapped_handler = ""

    def call(self, dispatch: Handler, defer: bool) -> HttpResponseBase:
        """Call ``dispatch`` with guarded handlers, and return the response to send.

        :param defer: patch nothing yet. The mixin's ``initial`` will call ``guard_if_needed``.
        """
        self._runs_code_after_handler = (
            getattr(dispatch, "__func__", None) is not APIView.dispatch
            or getattr(self._view.finalize_response, "__func__", None) is not APIView.finalize_response
        )
        if defer:
            setattr(self._view, DEFERRED_GUARD, self)
            self._patched.add(DEFERRED_GUARD)
        else:
            self._guard_handlers()
        response = self._finish(self._dispatch(dispatch, self.args, self.kwargs))
        self._refuse_loop(response)
        return response

    def guard_if_needed(self, request: Request) -> None:
        """Guard a safe request after all if authentication or other code has changed its method or its policy."""
        method = (request.method or "").lower()
        handler = getattr(self._view, method, None) if method == self._sent_method else None
        if handler is None or find_plan(self._view, method, handler, request) is not None:
            self._guard_handlers()
        else:
            self._calls += 1  # dispatch() calls the handler directly, which _finish must not mistake for a bypass.

    def restore_view(self) -> None:
        """Remove the patches. An outer ``dispatch`` may call the same view instance again, with a new guard."""
        self._claim_error = TransactionConflict  # Break the reference cycle through the traceback.
        if self._shared_body:
            self._shared_body.forget()  # The request is part of a reference cycle, and outlives its response.
        for name in self._patched:
            vars(self._view).pop(name, None)
            if name in self._original_attributes:
                vars(self._view)[name] = self._original_attributes[name]

    def read_key(self, policy: ResolvedPolicy) -> str | None:
        if getattr(self._view.get_idempotency_key, "__func__", None) is Hooks.get_idempotency_key:
            return read_key(django_request(self.view_request), policy.key, self.view_request)
        key = self._view.get_idempotency_key(self.view_request, policy)
        return None if key is None else check_sent_key(key)  # An override may return "" if there is none.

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
            # Customers may share the first key. In the scope, the others would let the retry of a request to 0.6.0 run.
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

    def _dispatch(self, dispatch: Handler, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> HttpResponseBase:
        view = self._view
        try:
            response = dispatch(self.request, *args, **kwargs)
        except Exception as error:
            # Only the handler's exception is ignored. If finalize_response denies access, that must stand.
            if error is self.exception and self.ignore_error_after_seal(error):
                return finalize_plainly(make_placeholder(HttpResponse()), view)
            if self._replacement is None or isinstance(error, DENIALS):
                raise
            # An override of finalize_response may need data that only the handler returns.
            logger.exception("finalize_response failed for a recorded response or a refusal, which is sent without it.")
            return finalize_plainly(make_placeholder(self._replacement), view)
        return response if self._replacement is None else call_post_render_callbacks(response, self._replacement)

    def _guard_handlers(self) -> None:
        """Guard the handlers now, and again after ``initial``, which may replace them."""
        initial, handle_exception = self._view.initial, self._view.handle_exception

        def initial_and_guard(request: Request, *args: Any, **kwargs: Any) -> None:
            initial(request, *args, **kwargs)
            self._replace_handlers()

        def note_and_handle(exc: Exception, *args: Any, **kwargs: Any) -> Any:
            if is_connection_failure(exc) and self.find_unclaimed_endpoint():
                raise exc  # serve() sends a 503. The project's exception handler might turn it into a 500.
            is_second_read = isinstance(exc, RawPostDataException) and has_broken_off(self.request)
            if (isinstance(exc, UnreadablePostError) or is_second_read) and not self._calls:
                exc = exceptions.ParseError(_INCOMPLETE)  # Otherwise, an anonymous client could cause a 500.
            self._handled_exception = True
            stop_buffering(self.request)  # Logging the first bytes of an upload must not buffer all of it.
            return handle_exception(exc, *args, **kwargs)

        self._replace_handlers()
        self._view.initial = initial_and_guard  # type: ignore[method-assign]
        self._view.handle_exception = note_and_handle  # type: ignore[method-assign]

    def _replace_handlers(self) -> None:
        view = self._view
        # All unsafe methods, because the view may still change request.method, for example from an override header.
        for method in {*_UNSAFE, self._sent_method}:
            if method not in view.http_method_names:  # Not a set operation: ("post"), a string, works there too.
                continue
            # self.post may be a blog post, or a property that needs the authenticated user. Do not evaluate that.
            declared = getattr(type(view), method, None)
            is_property = declared is not None and isinstance(declared, _PROPERTIES)
            if is_property and method != str(self.request.method).lower():
                continue
            handler = getattr(view, method, None)
            if callable(handler) and not isinstance(handler, _GuardedHandler):
                setattr(view, method, _GuardedHandler(self._handle, method, handler))
                self._patched.add(method)

    # Positional only, since the URL may have an argument named "method".
    def _handle(self, method: str, handler: Handler, /, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Claim the key and run the handler, or return a placeholder for the replacement."""
        if self._is_running:  # One handler calls another one.
            return handler(*args, **kwargs)
        if (sent := self._replacement) is not None:
            # A batch calls the handler for each item. The replacement covers the whole batch, so each gets empty data.
            return make_placeholder(HttpResponse(b"{}", status=sent.status_code, headers=sent.headers))
        request = args[0] if args else self._view.request
        plan = find_plan(self._view, method, handler, request, self._requested_method(request.method))
        self._calls += 1
        self._is_running, self.exception = True, None
        try:
            self._claim_once(plan, request, method, handler)
            if self._replacement is not None:
                return make_placeholder(self._replacement)
            if has_broken_off(self.request):  # The handler could take the body for an empty one.
                raise exceptions.ParseError(_INCOMPLETE)  # noqa: TRY301
            return handler(*args, **kwargs)
        except Exception as error:
            if self.is_refusal(error, from_handler=True):
                # Not re-raised, because the project's exception handler could lose its status and details.
                self._replacement = self._render_refusal(self._abandon(error))
                return make_placeholder(self._replacement)
            self.exception = error
            if self.claim and self._calls == 1:  # In a batch, this would undo earlier items too, so _finish decides.
                self.claim.undo(error)
            raise
        finally:
            self._is_running = False
            if self.claim and (self._runs_code_after_handler or self.exception is not None):
                self.claim.guards.record_resets()  # The project may still RESET a setting in the transaction.

    def _claim_once(self, plan: Plan | None, request: Request, method: str, handler: Handler) -> None:
        """Claim the key at the first call of a handler. Later calls share that claim, or its failure."""
        if self.claim:
            self.claim.require_connection()  # Without the transaction, the writes would commit at once.
        elif self.is_protecting:
            raise self._claim_error()
        elif plan is None:
            stop_buffering(self.request)
        else:
            self.view_request, self._swapped_handler = request, _name_if_swapped(self._view, request, method, handler)
            try:
                self._replacement = self.enter(with_compact_records(plan, self._view) if plan.policy.compact else plan)
            except Exception as error:
                # Keep the original traceback, which would otherwise grow each time the error is re-raised.
                self._claim_error = partial(error.with_traceback, error.__traceback__)
                raise

    def _abandon(self, error: IdempotencyError) -> IdempotencyError:
        """Roll back, and return the error to send."""
        try:
            self.abandon(error)
        except IdempotencyError as replacement:
            return replacement
        return error

    def find_unclaimed_endpoint(self) -> str | None:
        """Return the endpoint if the request needs its key claimed, and reached no handler that would have done so."""
        if self._calls or not has_key(self.request, elsewhere=self._key_elsewhere):
            return None
        view = self._view
        method = (self.request.method or "").lower()
        named = self._requested_method(method)
        try:
            plan = find_plan(view, method, getattr(view, method, None), view.request, named)
        except Exception:  # noqa: BLE001 - The policy may need the caller, or something else that initial() has not set.
            action = actions_of(view).get(named)
            return endpoint_name(dotted_path(type(view)), action, named) if method in _UNSAFE else None
        return plan.endpoint if plan else None

    def _requested_method(self, chosen: str | None) -> str:
        """Return the method that the client has asked for. The view may choose another for a retry, as upserts do."""
        sent = self._sent_method
        chosen = (chosen or "").lower()
        is_asked_for = chosen == sent or chosen in map(str.lower, read_method_overrides(self.request))
        if is_asked_for or sent not in _UNSAFE:
            return chosen
        return sent

    def _finish(self, response: HttpResponseBase) -> HttpResponseBase:
        if self._replacement is not None:
            return fill_placeholder(response, self._replacement)
        if (
            not (self._calls or self._handled_exception)
            and 200 <= response.status_code < 300
            and self.find_unclaimed_endpoint()
        ):
            raise ImproperlyConfigured(
                f"{type(self._view).__name__} answered without calling the handler of the HTTP method, so nothing "
                "protects it from a retry. Look for a dispatch() of its own in a base class after IdempotencyMixin. "
                "If it answers requests that need no protection, such as a handshake, move it in front of the mixin."
            )
        if self._calls > 1 and self.exception is not None:
            # A dispatch may call the handler for each item of a list, and report that some of them have succeeded.
            if response.status_code < 400:
                self.exception = None
            elif self.claim:
                self.claim.undo(self.exception)
        # A page of the browsable API contains the user's name and a CSRF token, and rendering it queries the database.
        # So Django renders it after the commit, and only the data that it shows is recorded.
        if isinstance(getattr(response, "accepted_renderer", None), BrowsableAPIRenderer):
            self.represent = partial(represent_page, view=self._view)
        if self.claim and (response.status_code >= 400 or post_render_callbacks(response)):
            self.claim.guards.record_resets()  # Rendering may RESET a setting, which a rollback would undo.
        return self.leave(response)

    def _refuse_loop(self, response: HttpResponseBase) -> None:
        """Refuse a ``dispatch`` that calls the mixin for each item. Each would get the success of the first one."""
        if response.status_code >= 400 or self.scope_and_key is None:
            return
        scope, key = self.scope_and_key
        answered = vars(self._view).setdefault("_idempotency_answered", set())
        answer = (self.request, scope, key)
        # Only for the key in the header: items that have keys of their own may be duplicates indeed.
        if answer in answered and self._replacement is not None and _is_in_header(key, self.request):
            raise ImproperlyConfigured(
                f"The dispatch() of {type(self._view).__name__} calls that of IdempotencyMixin several times with "
                "one key, so only the first call would run. Move the loop to a base class after the mixin."
            )
        answered.add(answer)

    def refuse(self, error: IdempotencyError) -> HttpResponseBase:
        """Return a refusal that was found after ``dispatch``, as ``dispatch`` would have returned it."""
        view, self._replacement = self._view, self._render_refusal(error)
        placeholder = make_placeholder(self._replacement)

        def finalize(_: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
            view.headers = view.default_response_headers  # The first finalize_response has popped Vary from them.
            return view.finalize_response(view.request, placeholder, *args, **kwargs)

        response = fill_placeholder(self._dispatch(finalize, view.args, view.kwargs), self._replacement)
        vars(view)["response"] = response  # An outer dispatch may return view.response, which was the success.
        return response

    def _render_refusal(self, error: IdempotencyError) -> HttpResponse:
        response = self._view.get_idempotency_error_response(error)
        render_as_view(response, self._view)
        return response


def _is_in_header(key: str, request: HttpRequest) -> bool:
    try:
        return read_key(request) == key
    except MalformedKey:
        return False


def is_guarded(view: Hooks) -> bool:
    return "handle_exception" in vars(view)  # A guard replaces this method.


def require_guard(view: Hooks, request: Request) -> None:
    """Make the handler raise if it runs unguarded. Do not raise here: ``initial`` may be called only for its checks."""
    method = (request.method or "").lower()
    handler = getattr(view, method, None)
    if handler is None or find_current_claim() is not None or find_plan(view, method, handler, request) is None:
        return

    @wraps(handler)
    def only_guarded(*args: Any, **kwargs: Any) -> Any:
        if is_guarded(view):
            return handler(*args, **kwargs)
        raise ImproperlyConfigured(
            f"The dispatch() of {type(view).__name__} skips that of IdempotencyMixin, so nothing would protect the "
            "request from a retry. Call super().dispatch(), or move this dispatch() to a base class after the mixin."
        )

    setattr(view, method, only_guarded)


class _GuardedHandler(partial[HttpResponseBase]):
    # Calls Guard._handle with a handler, and has the attributes of the handler, which permissions may read.
    __doc__ = property(lambda self: self.args[1].__doc__)

    # functools.wraps would copy the attributes for each request, which takes several times as long.
    def __getattr__(self, name: str) -> Any:
        return getattr(self.args[1], name)


def _name_if_swapped(view: Hooks, request: Request, method: str, handler: Handler) -> str:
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
