"""Guard the handlers of a REST framework view for one request.

The guard runs between ``initial`` and the handler, so authentication, permissions and throttles are checked before the
key is claimed. It seals the response that ``finalize_response`` returns, including the project's changes.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property, partial
from typing import Any

from django.http import HttpRequest, HttpResponse, RawPostDataException, UnreadablePostError
from django.http.response import HttpResponseBase
from django.utils import functional
from rest_framework import exceptions
from rest_framework.renderers import BrowsableAPIRenderer
from rest_framework.request import Request
from rest_framework.views import APIView

from ..core.errors import IdempotencyError, TransactionConflict
from ..core.policy import UNSAFE_METHODS
from ..core.scope import endpoint_name
from ..http.atomic_requests import leads_to, transactions_of
from ..http.bodies import has_broken_off, stop_buffering
from ..http.layers import dotted_path
from ..http.plan import Plan
from ..http.requests import has_key, read_method_overrides
from ..internals.django.db_patches import ignoring_set_rollback
from ..internals.django.responses import post_render_callbacks
from ..transactions.errors import is_connection_failure
from .compact import with_compact_records
from .custom_dispatch import refuse_loop, refuse_skipped_handler
from .hooks import Hooks
from .policies import actions_of, find_plan
from .reading import ViewReader, name_if_swapped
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


class Guard(ViewReader):
    """Handles the key of one request to ``view``. The usual request comes first, in order, then each special case.

    :param key_elsewhere: the key may be outside the header. The policy, which may depend on the caller, decides later.
    """

    put_result = staticmethod(put_result)

    _calls = 0
    """How often a handler was called: usually once, never if ``initial`` raises, and once for each item of a batch."""
    _is_running = False
    """Whether a handler is running now."""
    _replacement: HttpResponse | None = None
    """A recorded response or a refusal, which is sent instead of the response of the view."""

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
        response = self._dispatch(dispatch, self.args, self.kwargs)  # This calls initial, then _handle.
        response = self._finish(response)
        if response.status_code < 400 and self.scope_and_key is not None:
            scope, key = self.scope_and_key
            refuse_loop(self._view, self.request, scope, key, is_replay=self._replacement is not None)
        return response

    def _guard_handlers(self) -> None:
        """Guard the handlers now, and again after ``initial``, which may replace them."""
        initial, handle_exception = self._view.initial, self._view.handle_exception

        def initial_and_guard(request: Request, *args: Any, **kwargs: Any) -> None:
            initial(request, *args, **kwargs)
            self._replace_handlers()

        def note_and_handle(exc: Exception, *args: Any, **kwargs: Any) -> Any:
            exc = self._before_exception_handler(exc)
            with self._sparing_key_transaction():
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
        if self._replacement is not None:
            return call_post_render_callbacks(response, self._replacement)
        return response

    # Positional only, since the URL may have an argument named "method".
    def _handle(self, method: str, handler: Handler, /, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Claim the key and run the handler, or return a placeholder for the replacement."""
        if self._is_running:  # One handler calls another one.
            return handler(*args, **kwargs)
        if self._replacement is not None:
            return self._skip_batch_item(self._replacement)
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
            if self.claim and self.claim.writes:
                self.claim.writes.enter_handler()
            return handler(*args, **kwargs)
        except Exception as error:
            if self.is_refusal(error, from_handler=True):
                return self._refuse_in_handler(error)
            self.exception = error
            if self.claim and self._calls == 1:  # In a batch, this could undo earlier items too, so _finish decides.
                self.claim.note_exception(error)
            raise
        finally:
            self._is_running = False
            self.leave_handler()
            if self.claim and (self._runs_code_after_handler or self.exception is not None):
                self.claim.guards.record_resets()  # The project may still RESET a setting in the transaction.

    def _requested_method(self, chosen: str | None) -> str:
        """Return the method that the client has asked for. The view may choose another for a retry, as upserts do."""
        sent = self._sent_method
        chosen = (chosen or "").lower()
        is_asked_for = chosen == sent or chosen in map(str.lower, read_method_overrides(self.request))
        if is_asked_for or sent not in _UNSAFE:
            return chosen
        return sent

    def _claim_once(self, plan: Plan | None, request: Request, method: str, handler: Handler) -> None:
        """Claim the key, or set the replacement to its recorded response."""
        if self.is_protecting:  # An earlier call has claimed the key, or tried to.
            self._require_claim_of_batch()
            return
        if plan is None:
            stop_buffering(self.request)
            return
        self.view_request = request
        self._swapped_handler = name_if_swapped(self._view, request, method, handler)
        try:
            if plan.policy.compact:
                plan = with_compact_records(plan, self._view)
            self._replacement = self.enter(plan)
        except Exception as error:
            # Keep the original traceback, which would otherwise grow each time a batch re-raises the error.
            self._claim_error = partial(error.with_traceback, error.__traceback__)
            raise

    def _finish(self, response: HttpResponseBase) -> HttpResponseBase:
        """Seal or release the key, and return the response to send."""
        if self._replacement is not None:
            return fill_placeholder(response, self._replacement)
        if not self._calls and self._has_skipped_handler(response):
            refuse_skipped_handler(self._view)
        if self._calls > 1:
            self._finish_batch(response)
        # A page of the browsable API contains the user's name and a CSRF token, and rendering it queries the database.
        # So Django renders it after the commit, and only the data that it shows is recorded.
        if isinstance(getattr(response, "accepted_renderer", None), BrowsableAPIRenderer):
            self.represent = partial(represent_page, view=self._view)
        if self.claim and (response.status_code >= 400 or post_render_callbacks(response)):
            self.claim.guards.record_resets()  # Rendering may RESET a setting, which a rollback would undo.
        return self.leave(response)

    def restore_view(self) -> None:
        """Remove the patches. An outer ``dispatch`` may call the same view instance again, with a new guard."""
        self._claim_error = TransactionConflict  # Break the reference cycle through the traceback.
        if self._shared_body:
            self._shared_body.forget()  # The request is part of a reference cycle, and outlives its response.
        for name in self._patched:
            vars(self._view).pop(name, None)
            if name in self._original_attributes:
                vars(self._view)[name] = self._original_attributes[name]

    # --- refusals, such as a 409 ---

    def _refuse_in_handler(self, error: IdempotencyError) -> HttpResponseBase:
        """Roll back, and return a placeholder. If raised, the project's exception handler could lose the details."""
        self._replacement = self._render_refusal(self._abandon(error))
        return make_placeholder(self._replacement)

    def _abandon(self, error: IdempotencyError) -> IdempotencyError:
        """Roll back, and return the error to send."""
        try:
            self.abandon(error)
        except IdempotencyError as replacement:
            return replacement
        return error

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

    # --- exceptions, and requests that reach no handler ---

    _handled_exception = False
    """Whether ``handle_exception`` has run. The status cannot tell: some projects send errors with status 200."""

    def _before_exception_handler(self, exc: Exception) -> Exception:
        """Return the exception that the view's ``handle_exception`` gets."""
        if is_connection_failure(exc) and self.find_unclaimed_endpoint():
            raise exc  # serve() sends a 503. The project's exception handler might turn it into a 500.
        is_second_read = isinstance(exc, RawPostDataException) and has_broken_off(self.request)
        if (isinstance(exc, UnreadablePostError) or is_second_read) and not self._calls:
            exc = exceptions.ParseError(_INCOMPLETE)  # Otherwise, an anonymous client could cause a 500.
        self._handled_exception = True
        stop_buffering(self.request)  # Logging the first bytes of an upload must not buffer all of it.
        return exc

    def _sparing_key_transaction(self) -> AbstractContextManager[None]:
        """The default exception handler rolls back any open block if the settings have ATOMIC_REQUESTS.

        Under ``non_atomic_requests``, that block is the key's, and without a key the writes would stay.
        """
        connection = self.claim.connection if self.claim and self.claim.writes else None
        if connection and connection.settings_dict["ATOMIC_REQUESTS"]:
            if not self.transactions.is_request_atomic(connection.alias):
                return ignoring_set_rollback(connection)
        return nullcontext()

    def handle_exception(self, error: Exception) -> HttpResponseBase:
        view = self._view
        response = view.handle_exception(error)
        view.headers = view.default_response_headers  # The first finalize_response has popped Vary from them.
        vars(view)["response"] = view.finalize_response(view.request, response, *view.args, **view.kwargs)
        return view.response

    def _has_skipped_handler(self, response: HttpResponseBase) -> bool:
        """Return whether ``dispatch`` has reported a success by itself, although the request needs a claim."""
        is_success = not self._handled_exception and 200 <= response.status_code < 300
        return is_success and bool(self.find_unclaimed_endpoint())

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

    # --- batches: a dispatch calls the handler for each item of a list, and all share the claim of the first call ---

    _claim_error: Callable[[], Exception] = TransactionConflict
    """Returns the error that has prevented the claim."""

    def _skip_batch_item(self, sent: HttpResponse) -> HttpResponseBase:
        """The replacement covers the whole batch, so each further item gets empty data."""
        return make_placeholder(HttpResponse(b"{}", status=sent.status_code, headers=sent.headers))

    def _require_claim_of_batch(self) -> None:
        if self.claim is None:
            raise self._claim_error()
        self.claim.require_connection()  # Without the transaction, the writes would commit at once.

    def _finish_batch(self, response: HttpResponseBase) -> None:
        """If the last item has raised, the status decides: the response may report that others have succeeded."""
        if response.status_code < 400:
            self.exception = None
        elif self.claim and self.exception is not None:
            self.claim.note_exception(self.exception)

    # --- safe requests, for which call() has patched nothing ---

    def guard_if_needed(self, request: Request) -> None:
        """Guard a safe request after all if authentication or other code has changed its method or its policy."""
        method = (request.method or "").lower()
        handler = getattr(self._view, method, None) if method == self._sent_method else None
        if handler is None or find_plan(self._view, method, handler, request) is not None:
            self._guard_handlers()
        else:
            self._calls += 1  # dispatch() calls the handler directly, which _finish must not mistake for a bypass.


class _GuardedHandler(partial[HttpResponseBase]):
    # Calls Guard._handle with a handler, and has the attributes of the handler, which permissions may read.
    __doc__ = property(lambda self: self.args[1].__doc__)

    # functools.wraps would copy the attributes for each request, which takes several times as long.
    def __getattr__(self, name: str) -> Any:
        return getattr(self.args[1], name)
