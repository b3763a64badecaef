"""What the claims of all modes share: how a claim is sealed or released, and which outcomes are reported.

A ``Claim`` gets the key in ``try_claim``, and ``prepare_handler`` makes it the current claim. After the handler (the
view or function), it ends in ``finish`` if there is a result, and in ``abandon`` if there is an exception. An attempt
that fails before its handler ends in ``withdraw``. ``refusals`` turns a failure of the database into a 503 or a 409.

A request reports how it arrived, such as NEW or REPLAYED. If it ran and sealed nothing, it also reports how it ended,
such as RELEASED.
"""

import logging
import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from time import monotonic
from typing import NamedTuple
from uuid import UUID

from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
from django.db import Error as DatabaseFailure, IntegrityError, connections
from django.http import Http404
from django.http.multipartparser import MultiPartParserError
from msgspec import Struct

from ..core.errors import (
    BrokenTransaction,
    Held,
    IdempotencyError,
    LeaseLost,
    OutcomeUnknown,
    SilentTooLong,
    StoreUnavailable,
    TransactionConflict,
)
from ..core.policy import ResolvedPolicy
from ..core.request_outcomes import RequestOutcome, outcome_of
from ..core.scope import WITHOUT_KEY
from ..core.states import ClaimAnswer, ClaimRow, Record, RecordedResponse, Sealing
from ..failpoints import hit_failpoint
from ..internals.asgiref import shield_coroutines
from ..internals.django import db
from ..internals.django.db import within_test_case
from ..models import IdempotencyKey
from ..signals import report
from ..storage import Store
from ..storage.retention import coverage
from ..transactions.broken_connections import repeat_if_broken
from ..transactions.errors import is_cut_short, is_lost, sqlstate
from ..transactions.precautions import Precautions
from ..transactions.request import RequestTransactions
from ..transactions.state import is_busy
from ..transactions.writes import Writes
from .endings import HandlerResult
lazy from ..core.wording import spell_duration
lazy from ..internals.django.proofs import prove_names
lazy from ..internals.generators import close_generators
lazy from ..storage.dialects import Now
lazy from . import renewal

logger = logging.getLogger("django_idempotency")

CLIENT_ERRORS = (BadRequest, Http404, MultiPartParserError, PermissionDenied, SuspiciousOperation)
"""Django makes a 4xx of these."""


class TransactionHealth(Struct):
    """What has gone wrong with the transactions of a claim. Update it before a rollback makes Django forget."""

    had_operational_error: bool = False
    """A query has failed, as in a lock time-out. ``IntegrityError`` and ``DataError`` do not count."""

    connection_lost: bool = False
    """The server or the network has ended the connection."""

    closed_by_view: bool = False
    """The view has closed its own connection, so a retry would fail in the same way."""

    broken_by_view: bool = False
    """The view left the key's transaction unable to commit, so its writes were undone before the rendering."""

    marked_for_rollback: frozenset[str] = frozenset()
    """The aliases that Django would roll back without a key, as it does after an exception in the REST framework."""


class Reporter(NamedTuple):
    """Reports the outcomes of a keyed request after its transactions, because a receiver may query the database."""

    endpoint: str
    record_id: UUID
    using: str
    age: float | None
    retention: float

    def report_arrival(self, outcome: RequestOutcome | None) -> None:
        if outcome is None:
            return
        report(outcome, self.endpoint, record_id=self.record_id, using=self.using, age=self.age)
        if self.age is not None and 3 / 4 * self.retention < self.age <= self.retention:
            self.report_end(RequestOutcome.NEARLY_LATE)

    def report_end(self, outcome: RequestOutcome) -> None:
        report(outcome, self.endpoint, record_id=self.record_id, using=self.using)


class Claim:
    """A claim, from the attempt to own its key to the end of its transactions. Each mode has a subclass.

    :param reporter: None for a sweeper, which has its own reports.
    :param corrector: what a correction must share with this request, such as its tenancy and caller.
    :param precondition: the request's headers such as ``If-Match``, which the fingerprint does not cover.
    """

    wraps_handler = True
    """Whether the claim controls the transactions of the handler. If not, the handler runs as without a key."""

    after_lost_seal = "the writes of this attempt are rolled back"
    """The end of the warning that is logged if the seal finds that the claim was lost."""

    ended: RequestOutcome | None = None
    """How the claim ended, if no response was sealed."""

    interruption: Exception | None = None
    """The ``Retry`` of a Celery task that has called ``retry()``. If the handler or a phase returns all the same, this
    is raised and their writes are rolled back. Otherwise the task's retry would only replay the recorded result."""

    sealed: RecordedResponse | None = None
    """The response to send, if an operation has sealed it while the view runs."""

    is_over = False
    """Whether the claim's transactions have ended."""

    silence_limit: float | None = None
    """The idle timeout that this claim has set: the database ends its transaction after so many seconds of silence."""

    writes: Writes | None = None
    """What the handler has written. None where it runs outside the claim's transaction, as in PHASED mode."""

    corrected: Record | None = None
    """The record of a refused request, such as a 400, if this request sends corrected content under the same key."""

    form_pages: tuple[tuple[str, list[bool]], ...] = ()
    """For each template with validated forms that the view has rendered: its text, and which forms have errors."""

    _renewal: renewal.Renewal | None = None

    def __init__(
        self,
        store: Store,
        row: ClaimRow,
        policy: ResolvedPolicy,
        transactions: RequestTransactions,
        reporter: Reporter | None = None,
        *,
        corrector: tuple[object, ...] = (),
        precondition: tuple[str | None, ...] = (),
    ) -> None:
        prove_names()  # A task or a test may claim a key although no system check has run, and no request.
        self.store = store
        self.connection = connections[store.alias]
        self.row = row
        self.policy = policy
        self.transactions = transactions
        self.corrector = corrector
        self.precondition = precondition
        self.after_end: list[Callable[[], None]] = []
        """Callbacks to run when the claim's transactions have ended, whatever the outcome."""
        self._began = monotonic()
        self._reporter = reporter
        self._arrival: RequestOutcome | None = None
        self.outer: Claim | None = None
        """The claim of the view or the function that has called this one."""
        self.health = TransactionHealth()
        self.precautions = Precautions(self.connection, transactions, row.scope)
        self.handled_by_caller = sys.exc_info()[1]

    # The modes differ in these.

    def try_claim(self) -> ClaimAnswer:
        raise NotImplementedError

    def require_resumable(self, record: Record) -> None:
        """:raises Held: an operation has begun under the key, and this request cannot resume it."""
        if record.progress is not None:
            raise Held

    def take_over(self, record: Record) -> bool:
        """Take over a claim whose lease has expired. Return ``False`` if somebody else was faster."""
        return self.store.take_over(record, self.row)

    @property
    def least_steps(self) -> int:
        """The minimum number of steps that the stored record must have. Only operations have steps."""
        return 0

    def begin(self) -> None:
        """Prepare the transaction of the effect, after the key is claimed and before the handler runs."""

    def note_exception(self, error: BaseException) -> None:
        """Prepare the transaction for the framework's exception handler, because the view has raised ``error``."""
        self.close_generators(error)

    def prepare_refusal(self, error: BaseException) -> bool:  # noqa: ARG002
        """Prepare to record the 4xx that Django may make of ``error``. This may roll back what a 4xx would not keep.

        :returns: whether the view may have had an effect that stays. If not, let ``error`` propagate.
        """
        return False

    def may_outlast(self, error: Exception, *, is_own_refusal: bool) -> bool:  # noqa: ARG002
        """Return whether the claim stays open while ``error`` passes through the view's decorators, which may catch it.

        :param is_own_refusal: ``error`` is an exception of the project, such as ``WrongPin``, and may be no crash.
        """
        return False

    def before_rendering(self) -> None:
        """Repair a broken transaction, because rendering may query the database. AT_MOST_ONCE mode commits instead."""

    def roll_back_and_release(self) -> bool:
        """Roll back, and delete the claim. Return ``False`` if it has another owner, or the database is down."""
        self.stop_renewal()
        self.transactions.roll_back()
        store, row = self.store, self.row
        try:
            return repeat_if_broken(connections[store.alias], lambda: store.release(row.id, row.owner_token))
        except DatabaseFailure:
            self.end_lease_later()  # first, because a log handler may need the database too
            lease = spell_duration(row.lease)
            logger.exception("%s could not be released; its lease expires within %s.", row.id, lease)
            return False

    def _may_be_taken_over(self, error: BaseException) -> bool:  # noqa: ARG002
        """Return whether a record with another owner, found after ``error`` at the COMMIT, means a take-over."""
        return True

    def _end_with_result(self, result: HandlerResult) -> RecordedResponse | None:
        raise NotImplementedError

    def _end_unsealed(self, error: BaseException | None) -> None:
        raise NotImplementedError

    # A claim that commits before its effect has a lease to renew. An ATOMIC claim never starts a renewal.

    def start_renewal(self) -> None:
        # Inside a TestCase, the claim is not committed, so the background thread that renews leases would not see it.
        if not connections[self.store.alias].in_atomic_block:
            self._renew(backend_pid=None)

    def _renew(self, backend_pid: int | None) -> None:
        if self.store.renews_leases:
            row = self.row
            self._renewal = renewal.start(self.store.alias, row.id, row.owner_token, row.lease, backend_pid)

    def watch_transaction(self) -> None:
        """Set an idle timeout on the open transaction, and keep renewing the lease while the transaction is open."""
        self.silence_limit = renewal.longest_silence(self.row.lease)
        backend_pid = self.store.watch_transaction(self.silence_limit)
        if self._renewal is not None:
            self._renewal.backend_pid = backend_pid

    def stop_renewal(self) -> None:
        """Call this before a seal or a release, which writes to the same row as the renewal of the lease."""
        if self._renewal is not None:
            self._renewal.stop()

    def end_lease_later(self) -> None:
        """End the lease in the background once the database is back, so that a retry need not wait for all of it."""
        if self._renewal is not None:
            renewal.end_later(self.store.alias, self.row.id, self.row.owner_token)

    # All modes share these.

    def close_generators(self, error: BaseException | None) -> None:
        """Close the generators left by the code that raised ``error``, if an atomic block or a query is still open."""
        close_generators(error, self.handled_by_caller, self.is_anything_open)

    def is_anything_open(self) -> bool:
        """Return whether the project's code has left an ``atomic()`` block or a query open."""
        if blocks := self.transactions.blocks.values():
            return any(block.has_inner() for block in blocks)
        # The claim has no block of its own, as between phases, so any open block belongs to the project's code.
        return bool(db.find_blocks(self.connection)) or is_busy(self.connection)

    def prepare_handler(self, arrival: RequestOutcome) -> None:
        """Make this the current claim, so that operations can find it, and prepare the handler's transaction."""
        self.outer = find_current_claim()
        current_claim.set(self)
        shield_coroutines()
        self.begin()
        if self.wraps_handler:
            self.precautions.keep_locks()
        self._arrival = arrival

    @property
    def record_id(self) -> UUID:
        """The id that the sealed record will have. ``row.id`` differs from it while a correction runs."""
        return self.row.id if self.corrected is None else self.corrected.id

    @property
    def is_outermost(self) -> bool:
        """Whether no claim of a caller controls the transactions that this one runs in."""
        return self.outer is None or not self.outer.wraps_handler

    def withdraw(self, error: BaseException) -> None:
        """End an attempt that ``error`` has stopped, before or after the key was claimed."""
        try:
            if find_current_claim() is self:
                self.abandon()
            elif connections[self.store.alias].connection is not None and is_cut_short(error):
                # The claim may have committed before the error. Its key would then stay taken until the lease expires.
                self.roll_back_and_release()
            else:
                self.transactions.roll_back()
        finally:
            self.precautions.remove(has_failed=True)

    def finish(self, result: HandlerResult) -> RecordedResponse | None:
        """Seal the response or release the key, and commit.

        :returns: the response that an operation has sealed. Send it instead of that of the view.
        :raises IdempotencyError: the response of the view must not be sent. Send this error instead.
        """
        return self._end_and_report(partial(self._end_with_result, result))

    def abandon(self, error: BaseException | None = None) -> None:
        """Roll back, and release the key unless an operation has begun under it.

        In AT_MOST_ONCE mode, the record stays and is interrupted, because the view may have acted.

        :param error: the exception that left the view.
        :raises IdempotencyError: send this error instead.
        """
        if isinstance(error, IdempotencyError):
            error.record_id = self.row.id
        self.close_generators(error)
        self._end_and_report(partial(self._end_unsealed, error))

    def find_elapsed_silence_limit(self) -> float | None:
        """Return the idle timeout of this claim or an outer one, if enough time has passed for it to have fired."""
        limit = self.silence_limit
        if limit is not None and self.store.limits_silence and monotonic() - self._began >= limit:
            return limit
        return None if self.outer is None else self.outer.find_elapsed_silence_limit()

    def _end_and_report(self, how: Callable[[], RecordedResponse | None]) -> RecordedResponse | None:
        """Call ``how`` to end the transactions, and then report the outcomes of the request.

        The claim stays current meanwhile, because project code still runs: streaming responses and ``on_commit`` hooks.
        A database router must send their queries to the same database as the view's.
        """
        raised = None
        try:
            self.precautions.prepare_end()
            return how()
        except BaseException as error:
            self.transactions.roll_back()  # A worker timeout may have interrupted how() with a transaction open.
            raised = outcome_of(error)
            if isinstance(error, SilentTooLong) and self.is_outermost and self._is_worth_a_retry():
                raise self.annotate(TransactionConflict()) from error
            if isinstance(error, IdempotencyError):
                self.annotate(error)
            raise
        finally:
            self.is_over = True
            self.stop_renewal()
            current_claim.set(self.outer)
            if self.writes:
                self.writes.stop()
            failure = self.ended or raised
            self.precautions.remove(has_failed=bool(failure))
            if failure:
                self.precautions.repeat_resets()
            if self._reporter is not None:
                self._reporter.report_arrival(self._arrival)
                if failure:
                    self._reporter.report_end(failure)
            for call in self.after_end:
                call()

    def _is_worth_a_retry(self) -> bool:
        """After ``SilentTooLong``, a retry helps only if another attempt has the key now, or the database is down."""
        alias = self.store.alias
        kept = IdempotencyKey.objects.using(alias).filter(pk=self.row.id).exclude(expires_at__lte=Now())
        try:
            return repeat_if_broken(connections[alias], kept.exists)
        except DatabaseFailure, TransactionConflict:
            return True

    def annotate(self, refusal: IdempotencyError) -> IdempotencyError:
        """Add the record's id to ``refusal``, and advise against a retry if no key protects the request."""
        refusal.record_id = self.row.id
        if isinstance(refusal, OutcomeUnknown | LeaseLost) and self.row.scope.startswith(f"{WITHOUT_KEY} "):
            # A sweeper may finish this operation, and a retry would begin another one.
            refusal.detail, refusal.retry_after = "Do not repeat the request unless you know that it has failed.", None
        return refusal

    def seal(self, response: RecordedResponse, *, durable: bool) -> None:
        """Record the response in the open transaction. The caller commits it, or rolls back after an error.

        :raises LeaseLost: another attempt owns the key now, or the database has lost a commit.
        :raises StoreUnavailable: there is no partition for the record's expiry time.
        """
        hit_failpoint("before_seal")
        self.stop_renewal()
        self._seal(response, durable=durable)

    def _seal(self, response: RecordedResponse, *, durable: bool) -> None:
        sealing = self._try_seal(response, durable)
        if sealing is Sealing.NO_PARTITION:
            coverage.make_in_emergency(self.store.alias, self.policy.retention, has_caller=self.transactions.has_caller)
            sealing = self._try_seal(response, durable)
        if sealing is Sealing.LOST:
            message = f"%s was taken over, or the database has lost a commit; {self.after_lost_seal}."
            logger.warning(message, self.row.id)
            self.ended = RequestOutcome.FENCED
            raise LeaseLost
        if sealing is not Sealing.SEALED:
            raise StoreUnavailable(f"no partition of {self.store.alias!r} takes the record")
        hit_failpoint("after_seal")

    def _try_seal(self, response: RecordedResponse, durable: bool) -> Sealing:
        return self.store.seal(
            self.row.id,
            self.row.owner_token,
            response,
            retention=self.policy.retention.total_seconds(),
            lease=self.row.lease,
            durable=durable,
            least_steps=self.least_steps,
        )

    def log_sealed(self, response: RecordedResponse) -> None:
        """Call this only after the COMMIT, because a log handler could break the transaction."""
        logger.info("%s is sealed with %d.", self.row.id, response.status)

    def find_own_record(self, error: BaseException) -> Record | None:
        """Return the record if it has this claim's owner token. Call this after an ``error`` at a COMMIT.

        :raises LeaseLost: another attempt owns the key now.
        :raises OutcomeUnknown: the database does not answer.
        """
        connection = connections[self.store.alias]
        if connection.in_atomic_block and not (
            within_test_case(connection) or self.transactions.only_request_atomic_is_open(connection)
        ):
            # An interruption has left the transaction open, so a query in it could find a seal that is not committed.
            raise OutcomeUnknown from error
        try:
            record = repeat_if_broken(connection, lambda: self.store.find(self.row.id))
        # TransactionConflict and StoreUnavailable would tell the client that nothing took effect, which is not known.
        except DatabaseFailure, TransactionConflict, StoreUnavailable:
            raise OutcomeUnknown from error
        if record is not None and self.corrected and record.owner_token == self.corrected.owner_token:
            return None  # The rollback has restored the refusal that this request was to replace.
        if record is not None and record.owner_token != self.row.owner_token:
            # This attempt has failed either way. The rest only decides which error its client gets.
            if not self._may_be_taken_over(error):
                return None
            logger.warning("%s was taken over while this attempt ran.", self.row.id)
            raise LeaseLost from error
        return record


current_claim: ContextVar[Claim | None] = ContextVar("django_idempotency_current_claim", default=None)


def find_current_claim() -> Claim | None:
    """Return the claim of the current request. An operation that the view calls runs under its key."""
    claim = current_claim.get()
    # If a task is cancelled while its thread has a claim, asgiref copies that claim to the context of the worker.
    while claim is not None and claim.is_over:
        claim = claim.outer
    return claim


def find_outermost_claim() -> Claim | None:
    """Return the claim whose transactions are around all others."""
    claim = find_current_claim()
    while claim is not None and not claim.is_outermost:
        claim = claim.outer
    return claim


def note_effect(*, is_mail: bool = False) -> None:
    """Call this after sending a task or a mail. A later refusal is then recorded, so that no retry sends it again.

    A mail counts only if the response is a form's page. After any other refusal, a retry may send the mail again.
    """
    claim = find_current_claim()
    while claim is not None:
        if claim.writes is not None:
            claim.writes.note_effect(is_mail=is_mail)
        claim = claim.outer


def is_rolled_back(error: BaseException) -> bool:
    """Return whether ``error`` proves that nothing was committed. A broken connection proves nothing."""
    return isinstance(error, IntegrityError | BrokenTransaction) or not is_lost(sqlstate(error))
