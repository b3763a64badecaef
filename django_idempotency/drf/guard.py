"""Guard the handlers of a REST framework view for one request.

The guard stands between ``initial`` and the handler, so authentication, permissions and throttles come before the key.
It seals the response that ``finalize_response`` returns, as the project made it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache, partial, wraps
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse, RawPostDataException, UnreadablePostError
from django.http.response import HttpResponseBase
from django.utils import functional
from rest_framework import exceptions
from rest_framework.renderers import BrowsableAPIRenderer
from rest_framework.request import Request

from ..claims.claim import find_current_claim
from ..core.errors import IdempotencyError, MalformedKey
from ..core.fingerprint import Content
from ..core.keys import check_sent_key
from ..core.policy import UNSAFE_METHODS
from ..core.scope import endpoint_name
from ..http.atomic_requests import leads_to, transactions_of
from ..http.bodies import has_broken_off, stop_keeping
from ..http.exchange import Exchange, KeySource
from ..http.layers import dotted_path
from ..http.requests import has_key, read_key, read_method_overrides
from ..storage.errors import is_out_of_reach
from .policies import actions_of, find_policy
from .responses import (
    DENIALS,
    call_post_render_callbacks,
    capture_page,
    fill_placeholder,
    finalize_plainly,
    make_placeholder,
    put_result,
    render_refusal,
)

if TYPE_CHECKING:
    from .mixin import IdempotencyMixin

Handler = Callable[..., HttpResponseBase]

logger = logging.getLogger("django_idempotency")

_PROPERTIES = (property, cached_property, functional.cached_property)

_INCOMPLETE = "The body is incomplete."


class Guard:
    """Handles the key of one request to ``view``.

    :param key_elsewhere: the key may be outside the header. The policy, which may depend on the caller, decides later.
    """

    def __init__(self, view: IdempotencyMixin, request: HttpRequest, *, key_elsewhere: bool) -> None:
        self._view = view
        self._request = request
        self._key_elsewhere = key_elsewhere
        self._sent_method = self._method
        transactions = transactions_of(
            request,
            partial(leads_to, view=type(view)),
            on_reopen=lambda: view.idempotent_transaction_began(view.request),
        )
        self._exchange = Exchange(request, transactions)
        # All unsafe methods, because the view may choose another one than that of the request, such as from a header.
        self._methods = {*map(str.lower, UNSAFE_METHODS), self._method}
        self._patched = {"initial", "handle_exception"}
        """The names of the view's attributes that this guard has replaced."""
        self._before = vars(view).copy()
        """The attributes of the view. In a local variable, reports of errors would show them."""
        self._calls = 0
        """How often a handler was called. A ``dispatch`` may call one for each item of a list."""
        self._is_running = False
        """Whether a handler is running now."""
        self._has_failed = False
        """Whether the view has made its response of an exception. Some projects send each error with status 200."""
        self._replacement: HttpResponse | None = None
        """A recorded response or a refusal, which is sent instead of the response of the view."""
        self._exception: Exception | None = None
        """What the handler raised."""

    @property
    def _method(self) -> str:
        return (self._request.method or "").lower()

    def call(self, dispatch: Handler, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> HttpResponseBase:
        """Call ``dispatch`` with guarded handlers, and return the response to send."""
        try:
            with self._exchange, self._exchange.outage_refused(self._find_unclaimed):
                self._guard_handlers()
                response = self._finish(self._dispatch(dispatch, args, kwargs))
                self._refuse_loop(response)
                return response
        except IdempotencyError as error:
            if not self._exchange.is_refusal(error):
                raise
            return self._refuse_late(error)
        finally:
            self._exception = None  # Its traceback leads back here, and would keep the variables of the handler alive.
            # A project's own dispatch may try the same view once more, which needs a guard of its own.
            for name in self._patched:
                vars(self._view).pop(name, None)
                if name in self._before:
                    vars(self._view)[name] = self._before[name]

    def _dispatch(self, dispatch: Handler, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> HttpResponseBase:
        view = self._view
        try:
            response = dispatch(self._request, *args, **kwargs)
        except Exception as error:
            # Only a refusal by the handler. One by finalize_response denies the caller the response.
            if error is self._exception and self._exchange.drop_late_refusal(error):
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
            if is_out_of_reach(exc) and self._find_unclaimed():
                raise exc  # for outage_refused. An exception handler of the project may make 500 of any error.
            is_second_read = isinstance(exc, RawPostDataException) and has_broken_off(self._request)
            if (isinstance(exc, UnreadablePostError) or is_second_read) and not self._calls:
                exc = exceptions.ParseError(_INCOMPLETE)  # Otherwise, any stranger could cause a 500.
            self._has_failed = True
            stop_keeping(self._request)  # The exception handler may log the beginning of a stranger's upload.
            return handle_exception(exc, *args, **kwargs)

        self._replace_handlers()
        self._view.initial = initial_and_guard  # type: ignore[method-assign]
        self._view.handle_exception = note_and_handle  # type: ignore[method-assign]

    def _replace_handlers(self) -> None:
        view = self._view
        # Not an intersection: the REST framework also serves http_method_names = ("post"), which is a string.
        for method in (each for each in self._methods if each in view.http_method_names):
            # The view of a blog may keep a row in self.post, or look one up there when it knows its caller.
            is_look_up = isinstance(getattr(type(view), method, None), _PROPERTIES)
            handler = None if is_look_up and method != self._method else getattr(view, method, None)
            if callable(handler) and not isinstance(handler, _GuardedHandler):
                setattr(view, method, _GuardedHandler(self._handle, method, handler))
                self._patched.add(method)

    # Positional only, since the URL may have an argument named "method".
    def _handle(self, method: str, handler: Handler, /, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Claim the key and run the handler, or return a placeholder for the replacement."""
        if self._is_running:  # One handler calls another one.
            return handler(*args, **kwargs)
        if (sent := self._replacement) is not None:
            # With empty data: the body is about all calls, and the dispatch may keep or render it for each of them.
            return make_placeholder(HttpResponse(b"{}", status=sent.status_code, headers=sent.headers))
        request = args[0] if args else self._view.request
        policy = find_policy(self._view, method, handler, request)
        self._calls += 1
        self._is_running, self._exception = True, None
        try:
            if self._exchange.is_in_charge:  # An earlier call has dealt with the key.
                self._exchange.require_claim()
            elif policy is None:
                stop_keeping(self._request)
            else:
                endpoint = self._name_endpoint((request.method or "").lower(), policy.endpoint)
                unusual = _name_if_unusual(self._view, request, method, handler)
                source = _ViewSource(request, policy, endpoint, view=self._view, unusual_handler=unusual)
                self._replacement = self._exchange.admit(source)
            return self._run(handler, args, kwargs)
        except Exception as error:
            self._exchange.note_raised(error)
            if self._exchange.is_refusal(error):
                # Not raised further, because an exception handler of the project could only make it less exact.
                self._replacement = self._refuse(self._abandon(error))
                return make_placeholder(self._replacement)
            self._exception = error
            if self._calls == 1:  # Otherwise, it would undo what came before this call too. _finish decides about that.
                self._exchange.undo(error)
            raise
        finally:
            self._is_running = False
            self._exchange.keep_resets()

    def _run(self, handler: Handler, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> HttpResponseBase:
        if self._replacement is not None:
            return make_placeholder(self._replacement)
        if has_broken_off(self._request):  # The handler could take the body for an empty one.
            raise exceptions.ParseError(_INCOMPLETE)
        return handler(*args, **kwargs)

    def _abandon(self, error: IdempotencyError) -> IdempotencyError:
        """Roll back, and return the error to send."""
        try:
            self._exchange.abandon(error)
        except IdempotencyError as better:
            return better
        return error

    def _find_unclaimed(self) -> str | None:
        """Return the endpoint if the request needs its key claimed, and reached no handler that would have done so."""
        if self._calls or not has_key(self._request, elsewhere=self._key_elsewhere):
            return None
        method = self._method
        try:
            policy = find_policy(self._view, method, getattr(self._view, method, None), self._view.request)
        except Exception:  # noqa: BLE001 - The policy may need the caller, or something else that initial() has not set.
            return self._name_endpoint(method) if method.upper() in UNSAFE_METHODS else None
        return None if policy is None else self._name_endpoint(method, policy.endpoint)

    def _name_endpoint(self, method: str, named: str | None = None) -> str:
        # By what the client has asked for. The view may choose another method or action for a retry, as an upsert does.
        is_asked_for = method in map(str.lower, read_method_overrides(self._request))
        if self._sent_method.upper() in UNSAFE_METHODS and not is_asked_for:
            method = self._sent_method
        return endpoint_name(_name_of(type(self._view)), actions_of(self._view).get(method), method, named)

    def _finish(self, response: HttpResponseBase) -> HttpResponseBase:
        if self._replacement is not None:
            self._exchange.finish(response)
            return fill_placeholder(response, self._replacement)
        if 200 <= response.status_code < 300 and not self._has_failed and self._find_unclaimed():
            raise ImproperlyConfigured(
                f"{type(self._view).__name__} answered without calling the handler of the HTTP method, so nothing "
                "protects it from a retry. Look for a dispatch() of its own in a base class after IdempotencyMixin. "
                "If it answers requests that need no protection, such as a handshake, move it in front of the mixin."
            )
        if self._calls > 1 and self._exception is not None:
            # A dispatch may call the handler for each item of a list, and report that some of them have succeeded.
            if response.status_code < 400:
                self._exception = None
            else:
                self._exchange.undo(self._exception)
        # A page has the user's name and a CSRF token, and rendering it queries the database. So Django renders it after
        # the commit, and a retry receives only the representation in it.
        is_page = isinstance(getattr(response, "accepted_renderer", None), BrowsableAPIRenderer)
        capture = partial(capture_page, view=self._view) if is_page else None
        return self._exchange.finish(response, self._exception, capture, put_result)

    def _refuse_loop(self, response: HttpResponseBase) -> None:
        """Refuse a ``dispatch`` that calls the mixin for each item. Each would get the success of the first one."""
        if response.status_code >= 400 or self._exchange.scope_and_key is None:
            return
        scope, key = self._exchange.scope_and_key
        answered, answer = vars(self._view).setdefault("_idempotency_answered", set()), (self._request, scope, key)
        # Only for the key in the header: items that have keys of their own may be duplicates indeed.
        if answer in answered and self._replacement is not None and _is_in_header(key, self._request):
            raise ImproperlyConfigured(
                f"The dispatch() of {type(self._view).__name__} calls that of IdempotencyMixin several times with "
                "one key, so only the first call would run. Move the loop to a base class after the mixin."
            )
        answered.add(answer)

    def _refuse_late(self, error: IdempotencyError) -> HttpResponseBase:
        """Return a refusal that was found after ``dispatch``, as ``dispatch`` would have returned it."""
        view, self._replacement = self._view, self._refuse(error)
        placeholder = make_placeholder(self._replacement)

        def finalize(_: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
            view.headers = view.default_response_headers  # The first response has used some of them up.
            return view.finalize_response(view.request, placeholder, *args, **kwargs)

        response = fill_placeholder(self._dispatch(finalize, view.args, view.kwargs), self._replacement)
        vars(view)["response"] = response  # A dispatch further out may return it, and it still has the success.
        return response

    def _refuse(self, error: IdempotencyError) -> HttpResponse:
        response = self._view.get_idempotency_error_response(error)
        render_refusal(response, self._view)
        return response


def _is_in_header(key: str, request: HttpRequest) -> bool:
    try:
        return read_key(request) == key
    except MalformedKey:
        return False


def is_guarded(view: IdempotencyMixin) -> bool:
    return "handle_exception" in vars(view)  # A guard replaces this method.


def require_guard(view: IdempotencyMixin, request: Request) -> None:
    """Let the handler refuse to run without a guard. Not at once: ``initial`` may be called only for its checks."""
    method = (request.method or "").lower()
    handler = getattr(view, method, None)
    if handler is None or find_current_claim() is not None or find_policy(view, method, handler, request) is None:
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


@dataclass(kw_only=True)
class _ViewSource(KeySource):
    """Reads what belongs to a key through the override points of a view."""

    view: IdempotencyMixin = field(repr=False)
    unusual_handler: str

    def read_key(self) -> str | None:
        key = self.view.get_idempotency_key(self.request, self.policy)
        return None if key is None else check_sent_key(key)  # An override may return "" if there is none.

    def read_principal(self) -> str | None:
        return self.view.get_idempotency_scope(self.request, self.policy)

    def read_content(self) -> Content:
        content = self.view.get_idempotency_fingerprint(self.request, self.policy)
        return replace(content, handler=self.unusual_handler) if self.unusual_handler else content


def _name_if_unusual(view: IdempotencyMixin, request: Request, method: str, handler: Handler) -> str:
    """Return a name for the handler if ``initial`` has chosen it, perhaps by a header that is not compared."""
    name, routed = _name_handler(handler, view), actions_of(view).get(method)
    action = getattr(view, "action", None) if routed else None  # Only viewsets reserve this name.
    usual = _name_handler(getattr(type(view), routed or method, None), view)
    is_usual = name == usual and action == routed and method == (request.method or "").lower()
    return "" if is_usual else f"{method} {name} {action}"


def _name_handler(handler: Any, view: IdempotencyMixin) -> str:
    """Return the name of a handler, and the class of its object. Two classes may inherit one method."""
    while type(handler) is partial:
        handler = handler.func
    name = getattr(handler, "__name__", "")
    owner = getattr(handler, "__self__", view if name else handler)  # A callable object has no name.
    cls = owner if isinstance(owner, type) else type(owner)
    return f"{name} {dotted_path(handler)} {dotted_path(cls)}"


_name_of: Callable[[Any], str] = lru_cache(maxsize=1024)(dotted_path)
"""Returns the dotted path of a view class. Each request needs it."""
