"""One request to a protected view: its transactions, its key, its claim and its response."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any, TypeGuard
from uuid import uuid4
from weakref import ref

from django.core.exceptions import BadRequest, ImproperlyConfigured, PermissionDenied, SuspiciousOperation
from django.db import Error as DatabaseFailure
from django.http import Http404, HttpRequest, HttpResponse
from django.http.response import HttpResponseBase
from django.utils.functional import SimpleLazyObject
from django.utils.translation import get_language

from ..claims.claim import Claim, HandlerResult, find_current_claim
from ..claims.claiming import KeyedRequest, Replay, claim_key, outage_reported, report_outage
from ..claims.event_loops import keep_loop, release_loop
from ..claims.phased import PhasedClaim
from ..claims.transactions import RequestTransactions, report_after_commits
from ..conf import current
from ..core.contexts import contextmanager
from ..core.errors import (
    AnonymousScope,
    Held,
    IdempotencyError,
    InProgress,
    LeaseLost,
    MalformedKey,
    MissingKey,
    OutcomeUnknown,
    ResponseNotStored,
    StoreUnavailable,
    TransactionConflict,
    is_failure,
)
from ..core.fingerprint import Content, EmptyBody, EventRules
from ..core.headers import RAISED
from ..core.keys import record_id
from ..core.policy import ResolvedPolicy
from ..core.request_outcomes import RequestOutcome, outcome_of
from ..core.scope import WITHOUT_KEY, build_scope, names_nobody
from ..core.states import IdempotencyMode, RecordedResponse
from ..failpoints import hit_failpoint
from ..keys import FORM_FIELD
from ..scopes import by_user, caller_of
from ..signals import report
from ..storage.errors import error_class, is_out_of_reach
from ..webhooks import WebhookScope
from .bodies import BodyLoan, lend, refuse_partial_form, stop_keeping
from .requests import age_on_arrival, place_of_key, read_content, read_key
from .responses import build_response, capture, discard, find_form_errors, find_statuses, replace_result, replay
from .sessions import SessionKeeper

if TYPE_CHECKING:
    from typing_extensions import Self

logger = logging.getLogger("django_idempotency")

_REFUSALS_OF_DJANGO = (BadRequest, Http404, PermissionDenied, SuspiciousOperation)


@dataclass
class KeySource:
    """Reads what belongs to a key from the request that a view gets. Frameworks override the methods.

    They are called in this order. The last two are called only if there is a key.

    :param args: the positional arguments of the view, and ``kwargs`` the others.
    """

    request: Any
    policy: ResolvedPolicy
    endpoint: str
    args: tuple[Any, ...] = field(default=(), repr=False)
    kwargs: Mapping[str, Any] = field(default_factory=dict, repr=False)

    def read_key(self) -> str | None:
        return read_key(self.request, self.policy.key)

    def read_principal(self) -> str | None:
        return (self.policy.scope or caller_of)(self.request)

    def read_content(self) -> Content:
        return read_content(self.request, partial(by_user, self.request), self.args, self.kwargs, self.policy)


class Exchange:
    """One request to a protected view, from the transactions that it opens to its response.

    Use it in a ``with`` statement: call ``admit``, then the handler, then ``finish``. If an exception leaves the
    block, the claim is rolled back. Send that exception if ``is_refusal`` says so.
    """

    def __init__(self, request: HttpRequest, transactions: RequestTransactions) -> None:
        self._request = request
        self._transactions = transactions
        self._claim: Claim | None = None
        self._unprotected: tuple[RequestOutcome, str] | None = None
        """The outcome and the endpoint to report if the request runs without a claim."""
        self._session = SessionKeeper(request)
        self.is_in_charge = False
        """Whether the request has a key or is refused. Otherwise, errors leave the view as without protection."""
        self.scope_and_key: tuple[str, str] | None = None
        """What names the record of the request, once it is known."""
        self._of_function: Callable[[], Exception | None] = lambda: None
        """The refusal of a function. The reference is weak, or it would keep the variables of the handler alive."""
        self._failure: Callable[[], Exception] = TransactionConflict
        """Returns the error that has prevented the claim."""

    def __enter__(self) -> Self:
        self._thread = threading.get_ident()
        keep_loop(self)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            if error is not None:
                self.abandon(error)
        finally:
            release_loop(self)
            self._failure = TransactionConflict  # The traceback leads back here, and would keep the request alive.
            if self.is_in_charge:  # Otherwise, only the view can have ended a block, and it may have opened another.
                self._transactions.give_back()
            stop_keeping(self._request)  # A middleware may log the beginning of what a stranger has sent.

    def admit(self, source: KeySource) -> HttpResponse | None:
        """Claim the key of the request. Return the recorded response, or None if the handler must run.

        :raises IdempotencyError: the request is refused. The handler must not run.
        """
        self.is_in_charge = True
        try:
            request = self._read(source)
            self.is_in_charge = request is not None
            return None if request is None else self._admit_keyed(request, source.policy)
        except Exception as error:
            # With this traceback, which would grow each time that the error is raised again.
            self._failure = partial(error.with_traceback, error.__traceback__)
            raise
        finally:
            stop_keeping(self._request)
            if self.is_in_charge and self._claim is None:
                self._hide_fields()

    def require_claim(self) -> None:
        """Call this before a handler runs once more. If ``admit`` has failed, its error is raised again.

        :raises TransactionConflict: the transaction of the claim is gone, so the writes would commit at once.
        """
        if self._claim is None:
            raise self._failure()
        self._claim.require_session()

    def _hide_fields(self) -> None:
        """Django may mail a report of the request, and a view names its secret fields only when it runs."""
        request: Any = self._request
        named = getattr(request, "sensitive_post_parameters", "__ALL__")
        # Do not replace a list by "__ALL__": in the variables of a traceback, Django 5.2 hides only named fields.
        every = SimpleLazyObject(lambda: [*named, *request.POST])
        request.sensitive_post_parameters = "__ALL__" if isinstance(named, str) else every

    @contextmanager
    def outage_refused(self, find_unclaimed: Callable[[], str | None]) -> Iterator[None]:
        """Run a view in this block that authenticates its caller before ``admit``.

        :param find_unclaimed: returns the endpoint if the request has a key that is not claimed yet.
        :raises StoreUnavailable: the database is down, and the request has a key.
        """
        try:
            yield
        except DatabaseFailure as error:
            if not (is_out_of_reach(error) and (endpoint := find_unclaimed())):
                raise
            report(RequestOutcome.UNAVAILABLE, endpoint)
            self.is_in_charge = True
            self._hide_fields()
            raise report_outage(error) from error
        except IdempotencyError as error:  # The authentication may call a function under once.
            self.is_in_charge = self.is_in_charge or (is_failure(error) and find_unclaimed() is not None)
            raise

    def note_raised(self, error: Exception) -> None:
        """Call this with what the handler has raised.

        If it is a refusal that no retry helps against, it is about the key of a function under ``once``. To the client,
        it would say that something is wrong with the key of the request.
        """
        if isinstance(error, IdempotencyError) and self._claim is not None and not is_failure(error):
            self._of_function = ref(error)

    def is_refusal(self, error: Exception) -> TypeGuard[IdempotencyError]:
        """Return ``True`` if the client must get ``error`` as a problem, ``False`` if it is left to the project."""
        return self.is_in_charge and isinstance(error, IdempotencyError) and error is not self._of_function()

    def _read(self, source: KeySource) -> KeyedRequest | None:
        """Return the request with its key, or None if it runs without a claim."""
        try:
            with BodyLoan(self._request, source.request, refuses=not current().OBSERVE_ONLY):
                if current().OBSERVE_ONLY:
                    counted_as = _observe(source)
                elif (keyed := self._read_keyed(source)) is not None:
                    return keyed
                else:
                    counted_as = _accept_without_key(self._request, source)
        except IdempotencyError as error:
            logger.info("A request to %s is refused: %s.", source.endpoint, error.slug)
            if outcome := outcome_of(error):
                report(outcome, source.endpoint)
            raise
        if source.policy.mode is not IdempotencyMode.PHASED:
            self._unprotected = counted_as, source.endpoint
            return None
        # A sweeper needs a key to finish an operation. No client can repeat this one, so caller and content are empty.
        nobody, content = build_scope(WITHOUT_KEY, source.endpoint), Content("", "", EmptyBody())
        return KeyedRequest(nobody, str(uuid4()), content, counted_as=counted_as)

    def _read_keyed(self, source: KeySource) -> KeyedRequest | None:
        # Each of the three steps can be code of the project, which may query the database or read the body.
        with outage_reported():
            if (key := source.read_key()) is None:
                if source.policy.key is not None:
                    refuse_partial_form(self._request)  # The key may be in the part that is missing.
                return None
            principal = lend(self._request, source.request, source.read_principal)
            if names_nobody(principal) and by_user(source.request) is None:
                raise AnonymousScope
            scope, content = build_scope(principal, source.endpoint), source.read_content()
        # The age comes last, because a slow upload makes the request older.
        age = age_on_arrival(self._request, key, source.policy)
        request = KeyedRequest(scope, key, content, age, origin=source.request, equivalents=content.as_unparsed)
        return self._as_delivery(request, source) if isinstance(source.policy.fingerprint, EventRules) else request

    def _as_delivery(self, request: KeyedRequest, source: KeySource) -> KeyedRequest:
        """Return the request of a webhook, whose key alone says which event it is."""
        from ..compat.records.deliveries import contents_of_recipes, find_scope

        whole, scope = request.content, source.policy.scope
        request = replace(request, content=whole.without_payload(), equivalents=partial(contents_of_recipes, whole))
        if not (isinstance(scope, WebhookScope) and scope.hook):
            return request
        with outage_reported():
            provider = lend(self._request, source.request, scope.read_provider, source.request)
            return replace(request, scope=find_scope(request, provider, source.policy))

    def _admit_keyed(self, request: KeyedRequest, policy: ResolvedPolicy) -> HttpResponse | None:
        if threading.get_ident() != self._thread and policy.mode is not IdempotencyMode.PHASED:
            raise ImproperlyConfigured(
                "The handler is called in another thread, so its writes would not commit with the record of its key. "
                "Start the thread in a plain mixin in front of IdempotencyMixin."
            )
        self.scope_and_key = request.scope, request.key
        try:
            claimed = claim_key(request, policy, self._transactions)
            if isinstance(claimed, Replay):
                return replay(claimed.response, policy, self._request)
            self._claim = claimed
            self._session.note_key()
        except ResponseNotStored as error:
            error.record_id = record_id(request.scope, request.key)
            raise
        finally:
            if self._claim is None:
                self._session.leave()
                self._session.leave_if_undone()  # If a partition is missing, a new session has been rolled back.
        return None

    def undo(self, error: Exception) -> None:
        """Undo what a handler that raised ``error`` has written."""
        if self._claim is not None:
            self._claim.leftovers.close_generators(error)
            self._claim.undo()

    def drop_late_refusal(self, error: Exception) -> bool:
        """Log ``error`` if Django would make a refusal of it, although an operation has sealed its response.

        The client would take a payment for one that has failed.

        :returns: whether the error is dropped. Pass any response to ``finish`` then, which sends the sealed one.
        """
        claim = self._claim
        if not (isinstance(error, _REFUSALS_OF_DJANGO) and isinstance(claim, PhasedClaim) and claim.sealed):
            return False
        logger.warning("%s is sealed, so the refusal of its view is not sent.", claim.row.id, exc_info=error)
        return True

    def keep_resets(self) -> None:
        """Call this after the handler, if more code of the project runs before ``finish``."""
        if self._claim is not None:
            self._claim.resets.watch(self._transactions.connections)

    def finish(
        self,
        response: HttpResponseBase,
        exception: BaseException | None = None,
        capture_unrendered: Callable[[HttpResponseBase, ResolvedPolicy], RecordedResponse] | None = None,
        put_result: Callable[[HttpResponseBase, HttpResponse], HttpResponseBase] = replace_result,
    ) -> HttpResponseBase:
        """Render the response, seal it or release the key, and commit. Return what will be sent.

        :param exception: what the handler raised, if an exception handler has made ``response`` of it.
        :param capture_unrendered: returns what a retry will receive. Django renders ``response`` after the commit then.
        :param put_result: replaces the response by the one that an operation has sealed.
        :raises IdempotencyError: ``response`` must not be sent. Send this error instead.
        """
        if self._claim is None:
            self._report_unprotected(report_after_commits)
            return response
        hit_failpoint("after_effect")
        self._claim.before_rendering()
        # Not later, because a template validates the other forms.
        have_errors = [*find_form_errors(self._request, response)]
        render = None if capture_unrendered else getattr(response, "render", None)
        final: Any = render() if callable(render) else response
        if not isinstance(final, HttpResponseBase):
            # Code further out may turn it into a success, as Django Ninja does, although nothing is committed.
            raise TypeError(
                f"A view under an idempotency key must return an HttpResponse, not {type(final).__name__}. If a "
                "decorator makes the response, put that below idempotent_view."
            )
        _set_language(self._request, final)
        status, judged_as = find_statuses(response, final.status_code, exception, have_errors)
        claimed, self._claim = self._claim, None

        def record() -> RecordedResponse:
            if final.status_code < 500:  # as SessionMiddleware decides
                self._session.save_with_effect()
            recorded = (capture_unrendered or capture)(final, claimed.policy)
            is_disguised = exception is not None and final.status_code < 400
            return replace(recorded, headers=(*recorded.headers, RAISED)) if is_disguised else recorded

        result = HandlerResult(
            status,
            record,
            exception,
            judged_as,
            lambda: discard(final),
            may_have_saved=final.status_code < 400,
        )
        with self._session.kept(has_failed=final.status_code >= 500):
            of_operation = claimed.finish(result)
        if final.status_code < 500:
            self._session.save_before_hang_up()
        return final if of_operation is None else put_result(final, build_response(of_operation, self._request))

    def abandon(self, error: BaseException) -> None:
        """Roll back, because ``error`` leaves the view.

        :raises IdempotencyError: send this error instead.
        """
        try:
            self._roll_back(error)
        except IdempotencyError as better:
            error = better
            raise
        finally:
            if self.is_in_charge and is_failure(error):
                # We make a response of this error, so Django would commit. But the client repeats the request, and with
                # it what comes in front of the view, such as a one-time code.
                self._transactions.undo_request()
                self._session.leave_if_undone()
            if self.is_in_charge and isinstance(error, LeaseLost | InProgress | Held):
                self._session.leave()  # The retry needs it as it was, such as with its cart.
            if self.is_in_charge and isinstance(error, OutcomeUnknown | StoreUnavailable | TransactionConflict):
                self._session.leave_in_outage()
            self._report_unprotected(report)

    def _roll_back(self, error: BaseException) -> None:
        claimed, self._claim = self._claim, None
        left = find_current_claim()
        if claimed is None and left is not None and left.transactions is self._transactions:
            claimed = left  # A time limit has come right before its end.
        if claimed is None:
            self._transactions.roll_back()
        else:
            with self._session.kept(has_failed=not isinstance(error, _REFUSALS_OF_DJANGO)):
                claimed.abandon(error)

    def _report_unprotected(self, send: Callable[[RequestOutcome, str], None]) -> None:
        if self._unprotected is not None:
            (outcome, endpoint), self._unprotected = self._unprotected, None
            send(outcome, endpoint)


# --- before the handler ---


def _accept_without_key(request: HttpRequest, source: KeySource) -> RequestOutcome:
    """:raises MissingKey: the policy requires a key."""
    form = vars(request).get("_post")  # Only if something has parsed it, as Django's protection against CSRF does.
    if source.policy.key is None and isinstance(form, Mapping) and FORM_FIELD in form:
        logger.warning("A request to %s has a key in its form, which is not read: set key=from_form.", source.endpoint)
    if source.policy.required:
        raise MissingKey(place_of_key(source.policy.key))
    return RequestOutcome.MISSING_KEY


def _observe(source: KeySource) -> RequestOutcome:
    """Log what the client sent. The setting OBSERVE_ONLY is on."""
    _warn_that_nothing_is_protected()
    try:
        outcome = RequestOutcome.MISSING_KEY if source.read_key() is None else RequestOutcome.OBSERVED
    except MalformedKey:
        outcome = RequestOutcome.MALFORMED_KEY
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        # The "key" of the policy does not expect such a request. It is only observed, and must go through.
        cause = error_class(error)  # Its message may quote the client.
        logger.error("The key of a request to %s could not be read: %s.", source.endpoint, cause)  # noqa: TRY400
        outcome = RequestOutcome.MALFORMED_KEY
    logger.info("A request to %s is only observed, and counted as %s.", source.endpoint, outcome.value)
    return outcome


@cache
def _warn_that_nothing_is_protected() -> None:
    logger.warning("IDEMPOTENCY['OBSERVE_ONLY'] is on: keys are counted, and no request is protected.")


# --- after the handler ---


def _set_language(request: HttpRequest, response: HttpResponseBase) -> None:
    """Set ``Content-Language``. On a replay, LocaleMiddleware would name the language of the retry instead."""
    if hasattr(request, "LANGUAGE_CODE") and not response.has_header("Content-Language"):
        response["Content-Language"] = get_language() or request.LANGUAGE_CODE
