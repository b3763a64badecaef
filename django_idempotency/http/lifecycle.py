"""The lifecycle of each request to a protected view, and the adapter by which a framework enters and leaves it."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Generator, Mapping
from typing import Any, TypeGuard, cast
from weakref import ref

from django.core.exceptions import BadRequest, ImproperlyConfigured, PermissionDenied, SuspiciousOperation
from django.db import Error as DatabaseFailure
from django.http import Http404, HttpRequest, HttpResponse
from django.http.response import HttpResponseBase
from django.utils.functional import SimpleLazyObject

from ..claims.claim import Claim, find_current_claim
from ..claims.claiming import KeyedRequest, Replay, claim_key, report_outage
from ..claims.on_commit import report_after_commits
from ..claims.phased import PhasedClaim
from ..claims.transactions import RequestTransactions
from ..core.errors import (
    IdempotencyError,
    ResponseNotStored,
    is_failure,
)
from ..core.keys import record_id
from ..core.request_outcomes import RequestOutcome
from ..core.states import IdempotencyMode
from ..failpoints import hit_failpoint
from ..signals import report
from ..storage.errors import is_out_of_reach
from .bodies import stop_keeping
from .plan import Plan
from .problems import problem_response
from .reading import Reader, read
from .recording import render_and_judge
from .responses import build_response, replace_result
from .special_cases import logins  # noqa: F401 - It listens for logins.
from .special_cases.guests import delay_session_deletion, keep_former_name
from .special_cases.sessions import SessionKeeper

logger = logging.getLogger("django_idempotency")

_REFUSALS_OF_DJANGO = (BadRequest, Http404, PermissionDenied, SuspiciousOperation)

Lifecycle = Generator[None, HttpResponseBase, HttpResponseBase]


def run_once(plan: Plan, adapter: FrameworkAdapter) -> Lifecycle:
    """Return the response to send. The handler runs at ``yield``. After an error, the adapter rolls back."""
    # Read.
    keyed = read(plan, adapter)
    if isinstance(keyed, RequestOutcome):
        adapter.is_in_charge, adapter.unprotected = False, (keyed, plan.endpoint)
        return (yield)

    # Claim.
    adapter.prepare_claim(plan, keyed)
    claim = claim_key(keyed, plan.policy, adapter.transactions)
    if isinstance(claim, Replay):
        return plan.replay(claim.response, plan.policy, adapter.request)
    adapter.claim = claim
    del keyed  # It may hold a large body.

    # Run.
    response = yield
    hit_failpoint("after_effect")

    # Record.
    claim.before_rendering()
    response, result = render_and_judge(
        plan, adapter.request, response, adapter.exception, session=adapter.session, represent=adapter.represent
    )

    # Seal or release, and commit.
    adapter.claim = None  # From here on, it rolls back by itself.
    of_operation = claim.finish(result)
    if adapter.session:
        adapter.session.after_commit(response.status_code)
    return (
        response
        if of_operation is None
        else adapter.put_result(response, build_response(of_operation, adapter.request))
    )


class FrameworkAdapter(Reader):
    """Translates between a framework and :func:`run_once`, for one request.

    Inside ``serve``, the framework calls ``enter`` once it knows the caller, and ``leave`` once it has a response.
    """

    is_in_charge = False
    """Whether the request has a key or is refused. Otherwise, errors leave the view as without protection."""
    unprotected: tuple[RequestOutcome, str] | None = None
    """The outcome and the endpoint to report if the request runs without a claim."""
    scope_and_key: tuple[str, str] | None = None
    claim: Claim | None = None
    session: SessionKeeper | None = None
    exception: Exception | None = None
    """What the handler raised, if an exception handler makes the response of it."""
    represent: Callable[[HttpResponseBase], HttpResponse] | None = None
    """Returns what is recorded in place of a response that must not be rendered before the commit."""
    put_result = staticmethod(replace_result)

    _lifecycle: Lifecycle | None = None
    _nested_once_error: ref[Exception] | None = None
    """The refusal of a function. The reference is weak, or it would keep the variables of the handler alive."""

    def __init__(
        self, request: HttpRequest, args: tuple[Any, ...], kwargs: Mapping[str, Any], transactions: RequestTransactions
    ) -> None:
        self.request = self.view_request = request
        self.args, self.kwargs, self.transactions = args, kwargs, transactions

    def serve(self, call: Callable[..., HttpResponseBase], *args: Any) -> HttpResponseBase:
        """Return ``call(*args)``. If it fails, roll back, and return the refusal or leave the error to the project."""
        self._thread = threading.get_ident()
        try:
            try:
                return call(*args)
            except BaseException as error:
                self.abandon(error)
                raise
            finally:
                self.exception = self._lifecycle = None  # They lead back here, and would keep the request alive.
                if self.is_in_charge:  # Otherwise, only the view can have ended a block, and may have opened another.
                    self.transactions.give_back()
                stop_keeping(self.request)  # A middleware may log the beginning of what a stranger has sent.
        except IdempotencyError as error:
            if not self.is_refusal(error):
                raise
            return self.refuse(error)

    def enter(self, plan: Plan) -> HttpResponse | None:
        """Run the lifecycle up to the handler. Return the recorded response, or None if the handler must run.

        :raises IdempotencyError: the request is refused.
        """
        self.is_in_charge, lifecycle = True, run_once(plan, self)
        try:
            next(lifecycle)
        except StopIteration as end:
            return cast("HttpResponse", end.value)
        except ResponseNotStored as error:
            error.record_id = record_id(*self.scope_and_key) if self.scope_and_key else error.record_id
            raise
        finally:
            stop_keeping(self.request)
            if self.is_in_charge and self.claim is None:
                _hide_fields(self.request)
            if self.session:
                self.session.after_claim(will_run=self.claim is not None)
        if self.is_guest and self.claim is not None:
            delay_session_deletion(self.request, self.claim)
        self._lifecycle = lifecycle
        return None

    def prepare_claim(self, plan: Plan, keyed: KeyedRequest) -> None:
        if threading.get_ident() != self._thread and plan.policy.mode is not IdempotencyMode.PHASED:
            raise ImproperlyConfigured(
                "The handler is called in another thread, so its writes would not commit with the record of its key. "
                "Start the thread in a plain mixin in front of IdempotencyMixin."
            )
        self.scope_and_key = keyed.scope, keyed.key
        if hasattr(self.request, "session"):  # No plan can know that: the authentication may have added it.
            self.session = SessionKeeper(self.request)

    def leave(self, response: HttpResponseBase) -> HttpResponseBase:
        """Run the rest of the lifecycle, and return the response to send.

        :raises IdempotencyError: send this error instead.
        """
        if self._lifecycle is not None:
            if self.is_guest:
                keep_former_name(self.request)
            try:
                self._lifecycle.send(response)
            except StopIteration as end:
                response = end.value
        if unprotected := self.unprotected:
            self.unprotected = None
            report_after_commits(*unprotected)
        return response

    # The rest is for requests that fail.

    def find_unclaimed(self) -> str | None:
        """Return the endpoint if the request has a key, and the framework has not come as far as ``enter``."""
        return None

    def refuse(self, error: IdempotencyError) -> HttpResponseBase:
        return problem_response(error)

    def is_refusal(self, error: Exception, *, of_handler: bool = False) -> TypeGuard[IdempotencyError]:
        """Return ``True`` if the client must get ``error`` as a problem, ``False`` if it is left to the project.

        If a handler raises a refusal that no retry helps against, it is about the key of a function under ``once``. To
        the client, it would say that something is wrong with the key of the request.
        """
        if not (self.is_in_charge and isinstance(error, IdempotencyError)):
            return False
        if of_handler and self.claim is not None and not is_failure(error):
            self._nested_once_error = ref(error)
        return self._nested_once_error is None or error is not self._nested_once_error()

    def drop_late_refusal(self, error: Exception) -> bool:
        """Log ``error`` if Django would make a refusal of it, although an operation has sealed its response.

        The client would take a payment for one that has failed.

        :returns: whether the error is dropped. Pass any response to ``leave`` then, which sends the sealed one.
        """
        claim = self.claim
        if not (isinstance(error, _REFUSALS_OF_DJANGO) and isinstance(claim, PhasedClaim) and claim.sealed):
            return False
        logger.warning("%s is sealed, so the refusal of its view is not sent.", claim.row.id, exc_info=error)
        return True

    def abandon(self, error: BaseException) -> None:
        """Roll back, because ``error`` leaves the view.

        :raises IdempotencyError: send this error instead.
        """
        claim, self.claim, self._lifecycle = self.claim, None, None
        is_refused_by_view = claim is not None and isinstance(error, _REFUSALS_OF_DJANGO)
        if claim is None and (left := find_current_claim()) and left.transactions is self.transactions:
            claim = left  # A time limit has come right before its end.
        try:
            if claim is not None:
                claim.abandon(error)
            else:
                self.transactions.roll_back()
                self._take_charge_in_outage(error)
        except IdempotencyError as better:
            error, is_refused_by_view = better, False
            raise
        finally:
            if self.session:
                self.session.keep_login(has_failed=not is_refused_by_view)
            if self.is_in_charge and is_failure(error):
                # We make a response of this error, so Django would commit. But the client repeats the request, and with
                # it what comes in front of the view, such as a one-time code.
                self.transactions.undo_request()
            if self.is_in_charge and hasattr(self.request, "session"):
                SessionKeeper(self.request).after_error(error)
            if unprotected := self.unprotected:
                self.unprotected = None
                report(*unprotected)

    def _take_charge_in_outage(self, error: BaseException) -> None:
        """:raises StoreUnavailable: the authentication has found the database down, and the request has a key."""
        if isinstance(error, DatabaseFailure) and is_out_of_reach(error) and (endpoint := self.find_unclaimed()):
            report(RequestOutcome.UNAVAILABLE, endpoint)
            self.is_in_charge = True
            _hide_fields(self.request)
            raise report_outage(error) from error
        if is_failure(error) and self.find_unclaimed():  # The authentication may call a function under once.
            self.is_in_charge = True


def _hide_fields(request: Any) -> None:
    """Django may mail a report of the request, and a view names its secret fields only when it runs."""
    named = getattr(request, "sensitive_post_parameters", "__ALL__")
    # Do not replace a list by "__ALL__": in the variables of a traceback, Django 5.2 hides only named fields.
    every = SimpleLazyObject(lambda: [*named, *request.POST])
    request.sensitive_post_parameters = "__ALL__" if isinstance(named, str) else every
