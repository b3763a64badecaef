"""Claim the key of a request, or return the response that is recorded under it.

The promise depends on the order: the claim comes before the handler, the seal is in the transaction of the effect, and
the response is sent after the COMMIT. In AT_MOST_ONCE mode, the claim commits before the handler, and the seal follows
the effect in a transaction of its own.

An ``attempt`` is the ``Claim`` object of a request, which may not own the key yet. A request with other content may
replace a recorded refusal, such as a 400: see ``corrections``.
"""

import logging
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from time import monotonic, sleep
from uuid import UUID, uuid4

from django.core.exceptions import ImproperlyConfigured
from django.db import Error as DatabaseFailure, connections, router

from ..conf import current
from ..core.contexts import contextmanager
from ..core.errors import (
    Held,
    IdempotencyError,
    InProgress,
    Interrupted,
    KeyLocked,
    KeyReused,
    StoreUnavailable,
    TooLate,
    without_arguments,
)
from ..core.fingerprint import SCHEME_OF_FORMAT_1, SCHEME_WITH_TENANCY, EventRules
from ..core.headers import MESSAGES, PACKED, PACKED_BY
from ..core.keys_and_ids import record_id
from ..core.policy import ResolvedPolicy
from ..core.request_outcomes import RequestOutcome, outcome_of
from ..core.scope import endpoint_of, is_of_function
from ..core.states import ClaimAnswer, ClaimRow, IdempotencyMode, Record, RecordedResponse, Verdict
from ..failpoints import hit_failpoint
from ..models import IdempotencyKey
from ..storage import store_for
from ..storage.contents import write_request_line
from ..storage.encryption import CannotDecrypt
from ..storage.retention import coverage
from ..storage.standbys import primaries, require_replicated
from ..transactions.broken_connections import drop_after, drop_if_read_only, drop_lost_connections
from ..transactions.errors import error_class, is_connection_failure, is_in_broken_transaction, is_temporary
from ..transactions.request import RequestTransactions
from ..transactions.state import is_blocking, is_used
from . import corrections
from .atomic import AtomicClaim
from .base import Claim, Reporter, find_current_claim
from .comparing import check_same_request, make_fingerprint
from .keyed_request import KeyedRequest, Replay
lazy from ..operations.packing import unpack_by_operation
lazy from ..operations.phased import PhasedClaim
lazy from ..storage.dialects import Now
lazy from ..storage.interrupted import delete_if_expired
lazy from ..storage.schema import explain_schema, is_missing
lazy from ..transactions.second_connection import NoSecondConnection, suspended_connection
lazy from .at_most_once import AtMostOnceClaim, claim_outside_request
lazy from .leased import LeasedClaim

logger = logging.getLogger("django_idempotency")

_POLL_INTERVAL = 0.1
"""Seconds between the queries of a duplicate that waits. A person hardly notices this delay."""

MOST_MISMATCHES = 10
"""After so many 422s, a sealed record is locked. Otherwise a caller could guess a PIN in the first request, unseen by
the view: a wrong guess gets 422, and the right one gets the replay."""

_DOUBLE_CLICK_SECONDS = 2.0
"""A replay so soon after the seal is that of a second click, whose customer has not seen the first response."""


def claim_key(
    request: KeyedRequest, policy: ResolvedPolicy, transactions: RequestTransactions, *, wait: float = 0.0
) -> Replay | Claim:
    """Claim the key of ``request``, so that its handler may run, or return the recorded response.

    :param wait: the seconds to wait for a running request with the same key.
    :raises IdempotencyError: the request is refused. Nothing has run, and every transaction is rolled back.
    """
    alias = database_for(policy, request.scope)
    if policy.mode is not IdempotencyMode.AT_MOST_ONCE or not transactions.must_stay_open(alias):
        return _claim_key_on(alias, request, policy, transactions, wait)
    claim_in = partial(_claim_key_on, alias, request, policy, wait=wait)
    try:
        return claim_outside_request(claim_in, alias, policy, transactions)
    except NoSecondConnection as refusal:
        refusal.record_id = record_id(request.scope, request.key)
        _log_refusal(refusal.record_id, refusal)
        _make_reporter(alias, request, policy, refusal.record_id).report_arrival(outcome_of(refusal))
        raise


def _claim_key_on(
    alias: str, request: KeyedRequest, policy: ResolvedPolicy, transactions: RequestTransactions, wait: float
) -> Replay | Claim:
    row = _build_row(request, policy)
    reporter = _make_reporter(alias, request, policy, row.id)
    attempt = _find_claim_class(policy.mode)(
        store_for(alias),
        row,
        policy,
        transactions,
        reporter,
        corrector=corrections.describe_corrector(request),
        precondition=corrections.read_precondition(request),
    )
    try:
        transactions.open()  # This is inside the try, so that the transactions are ended if it fails.
        attempt.precautions.prevent_reconnects()
        if (replay := _ensure_partition(attempt, request)) is None:
            hit_failpoint("before_claim")
            replay = _claim_or_replay(attempt, request, wait)
            hit_failpoint("after_claim")
        if replay is not None and not _is_inside_claim(attempt):
            require_replicated(attempt.connection)
    except BaseException as error:
        is_project_error = transactions.has_project_failed or is_in_broken_transaction(error)
        if isinstance(error, DatabaseFailure) and not is_project_error:
            # Keep the fingerprint out of error reports: it could be used to guess a secret in the request.
            attempt.withdraw(without_arguments(error))
            drop_after(error, connections[alias])  # Outside a request, as in a task, Django would not close it.
            refusal = InProgress() if attempt.store.has_lost_race(row, error) else StoreUnavailable(error_class(error))
            if isinstance(refusal, StoreUnavailable):
                _log_outage(alias, error)
            reporter.report_arrival(outcome_of(refusal))
            refusal.record_id = row.id
            raise refusal from error
        attempt.withdraw(error)
        drop_if_read_only(connections[alias])
        if isinstance(error, IdempotencyError):
            error.record_id = row.id
            _log_refusal(row.id, error)
            reporter.report_arrival(outcome_of(error))
        raise
    if replay is None:
        return attempt
    attempt.precautions.remove(has_failed=False)
    logger.info("%s is replayed.", row.id)
    reporter.report_arrival(RequestOutcome.REPLAYED)
    return replay


def _make_reporter(alias: str, request: KeyedRequest, policy: ResolvedPolicy, id: UUID) -> Reporter:
    return Reporter(endpoint_of(request.scope), id, alias, request.age, policy.retention.total_seconds())


def _find_claim_class(mode: IdempotencyMode) -> type[Claim]:
    if mode is IdempotencyMode.ATOMIC:
        return AtomicClaim
    if mode is IdempotencyMode.LEASED:
        return LeasedClaim
    if mode is IdempotencyMode.AT_MOST_ONCE:
        return AtMostOnceClaim
    return PhasedClaim


def _is_inside_claim(attempt: Claim) -> bool:
    """Return whether the attempt runs in an outer claim's transaction. That claim then calls ``require_replicated``."""
    outer = find_current_claim() if attempt.transactions.has_caller else None
    if outer is None or not outer.wraps_handler:
        return False
    return outer.connection is attempt.connection and not outer.transactions.has_caller


def _build_row(request: KeyedRequest, policy: ResolvedPolicy) -> ClaimRow:
    may_need_person = policy.mode in (IdempotencyMode.AT_MOST_ONCE, IdempotencyMode.PHASED)
    path = getattr(request.origin, "path", None) if may_need_person else None  # A function has no path.
    return ClaimRow(
        id=record_id(request.scope, request.key),
        scope=request.scope,
        key=request.key,
        fingerprint=make_fingerprint(request, policy.fingerprint),
        fingerprint_scheme=SCHEME_WITH_TENANCY,
        owner_token=uuid4(),
        mode=policy.mode,
        lease=policy.lease.total_seconds(),
        max_wait=policy.max_wait.total_seconds(),
        silence=current().RENEWAL_CAP.total_seconds(),
        retention=policy.retention.total_seconds(),
        request_line=write_request_line(request.scope, request.key, request.content.method, path) if path else None,
    )


def _ensure_partition(attempt: Claim, request: KeyedRequest) -> Replay | None:
    """Create the partition that the seal will need, if it was not created ahead.

    It is created in a transaction of its own, so that other requests that need it do not wait for this view.

    :returns: the recorded response, if there is one and the partition could not be created. A replay needs none.
    :raises StoreUnavailable: the partition could not be created, or creating it meant rolling back a transaction whose
        locks and settings the view needs.
    """
    store, retention = attempt.store, attempt.policy.retention
    if not store.partitioned:
        return None
    was_used = any(is_used(block.connection) for block in attempt.transactions.blocks.values())
    if attempt.connection.in_atomic_block:
        # An @once function may run in its caller's transaction. Open a block in it, so that it remains usable if the
        # query below fails, as for a missing table.
        attempt.transactions.open_block(attempt.connection)
    if coverage.is_covered(store.alias, retention):
        return None
    attempt.transactions.roll_back_keeping_connections()
    try:
        coverage.make_in_emergency(store.alias, retention, has_caller=attempt.transactions.has_caller)
    except StoreUnavailable:
        if replay := _find_replay(attempt, request):
            return replay
        raise
    if was_used:
        raise StoreUnavailable("the partition for its record was missing, and has been created")
    attempt.transactions.reopen()
    return None


def _find_replay(attempt: Claim, request: KeyedRequest) -> Replay | None:
    """Look up the recorded response without claiming, because a claim would take the key of an expired record."""
    store, row = attempt.store, attempt.row
    store.now()  # This query tells require_replicated() whether there is a standby, as a claim normally does.
    is_kept = IdempotencyKey.objects.using(store.alias).filter(pk=row.id, expires_at__gt=Now()).exists()
    record = store.find(row.id) if is_kept else None
    return None if record is None else _read_replay(record, attempt, request)


def _claim_or_replay(attempt: Claim, request: KeyedRequest, wait: float) -> Replay | None:
    """Return the recorded response, or None if this request owns the key now and its handler may run."""
    deadline = monotonic() + wait
    answer = _claim_when_free(attempt, request, deadline)
    while answer.record is not None and _is_correction(answer.record, attempt, request):
        answer = _claim_beside(answer.record, attempt, request, deadline)
    primaries[attempt.connection] = answer.primary
    if answer.verdict is Verdict.CLAIMED:
        _accept_claim(attempt, request)
        return None
    if answer.verdict is not Verdict.FOUND or answer.record is None:
        raise _choose_refusal(answer.verdict)
    if replay := _read_replay(answer.record, attempt, request):
        attempt.transactions.isolate_hooks()
        attempt.transactions.commit()
        return replay
    _take_over(answer.record, attempt, request)
    return None


def _is_correction(record: Record, attempt: Claim, request: KeyedRequest) -> bool:
    """Return whether the record is a refusal that this request may replace, since it repeats no refused request."""
    if not corrections.may_correct(record, attempt) or _is_locked(record):
        return False
    refused = corrections.list_repeatable(record, attempt)
    if any(_may_be_same_request(each, attempt, request) for each in refused):
        return False
    return not corrections.has_led_to_effect(record, attempt)


def _may_be_same_request(refused: Record, attempt: Claim, request: KeyedRequest) -> bool:
    try:
        check_same_request(refused, attempt.row, request, attempt.policy.fingerprint)
    except KeyReused:
        return False
    except CannotDecrypt:
        return True  # Without the secret of its fingerprint, no difference can be shown.
    return True


def _claim_beside(refusal: Record, attempt: Claim, request: KeyedRequest, deadline: float) -> ClaimAnswer:
    """Claim a second id for a correction, because the refusal keeps the key's own id until it is replaced."""
    row = attempt.row
    attempt.transactions.roll_back_keeping_connections()
    attempt.transactions.open()
    attempt.row, attempt.corrected = corrections.place_beside(row), refusal
    answer = _claim_when_free(attempt, request, deadline)
    if answer.verdict is not Verdict.CLAIMED:
        return answer
    present = attempt.store.find(refusal.id)
    if present is not None and present.owner_token == refusal.owner_token:
        return answer
    # The refusal is gone, as when a duplicate has corrected it meanwhile. Start again with the key's own id.
    attempt.roll_back_and_release()
    attempt.transactions.open()
    attempt.row, attempt.corrected = row, None
    return _claim_when_free(attempt, request, deadline)


def _choose_refusal(verdict: Verdict) -> IdempotencyError:
    if verdict is Verdict.WAITED:
        return InProgress()
    if verdict is Verdict.WRONG_ISOLATION:
        advice = "use IdempotencyMode.LEASED under another isolation level"
        return StoreUnavailable(f"a claim needs READ COMMITTED; {advice}")
    return StoreUnavailable(f"the store has neither claimed the key nor returned its record ({verdict!r})")


def _accept_claim(attempt: Claim, request: KeyedRequest) -> None:
    arrival = _decide_arrival(request, attempt.policy, None)
    if arrival is RequestOutcome.LATE and attempt.policy.refuse_late:
        attempt.roll_back_and_release()
        raise TooLate(request.present_age, attempt.policy.retention.total_seconds())
    try:
        corrections.check_former_keys(request.former_keys, attempt)
    except KeyReused, DatabaseFailure:
        attempt.roll_back_and_release()
        raise
    # Not INFO: a log handler that writes to the database would do so in the transaction of each request.
    logger.debug("%s is claimed.", attempt.row.id)
    attempt.prepare_handler(arrival)


def _take_over(record: Record, attempt: Claim, request: KeyedRequest) -> None:
    """Return only if this request now owns the claim of an earlier one, whose lease has expired."""
    _require_may_take_over(record, attempt.policy)
    attempt.require_resumable(record)
    arrival = _decide_arrival(request, attempt.policy, record)
    if arrival is RequestOutcome.LATE and attempt.policy.refuse_late:
        raise TooLate(request.present_age, attempt.policy.retention.total_seconds())
    if not attempt.take_over(record):
        raise InProgress
    logger.warning("%s is taken over: its lease expired in attempt %d.", attempt.row.id, record.attempts)
    attempt.prepare_handler(arrival)


def _claim_when_free(attempt: Claim, request: KeyedRequest, deadline: float) -> ClaimAnswer:
    """Try to claim until no other request runs under the key, or until ``deadline``, a value of ``monotonic()``.

    A try waits up to ``max_wait`` for the lock of a claim that is not committed. A committed claim holds no lock.
    """
    answer = attempt.try_claim()
    if answer.record is not None and _delete_if_expired(answer.record, attempt):
        answer = attempt.try_claim()
    while (answer.verdict is Verdict.WAITED or _is_running(answer.record)) and monotonic() < deadline:
        # Refuse other content at once, except for a form in LEASED mode. There, the running request may only validate
        # the field that lost the focus at the click on "Order", and the order can then take its key.
        if answer.record and (answer.record.mode is not IdempotencyMode.LEASED or not request.is_of_form):
            _check_running(answer.record, attempt, request)
        _pause(attempt)
        answer = attempt.try_claim()
    return answer


def _pause(attempt: Claim) -> None:
    """Undo a try to claim, and sleep. With ATOMIC_REQUESTS, code that ran before the claim keeps its locks meanwhile.

    :raises InProgress: a deadlock has rolled back the work of that code, or another request waits for its locks. That
        request may be the owner of the key, which the database could cancel to end the deadlock between the two.
    """
    used = [block.connection for block in attempt.transactions.blocks.values() if block.pre_claim_savepoint]
    if suspended := suspended_connection.get():
        used.append(suspended)
    attempt.transactions.roll_back_keeping_connections()
    sleep(_POLL_INTERVAL)
    if any(not connection.in_atomic_block or is_blocking(connection) for connection in used):
        raise InProgress
    attempt.transactions.open()


def _delete_if_expired(record: Record, attempt: Claim) -> bool:
    """Delete an interrupted claim after its retention, so that its key is free whether or not a sweeper has run."""
    if not record.is_interrupted or record.age < attempt.row.retention:
        return False
    attempt.transactions.roll_back_keeping_connections()
    delete_if_expired(attempt.store.alias, [record.id])
    attempt.transactions.open()
    return True


def _is_running(record: Record | None) -> bool:
    if record is None or record.response is not None or record.held_reason:
        return False
    return record.lease_left is not None and record.lease_left > 0


def database_for(policy: ResolvedPolicy, scope: str) -> str:
    """Return the alias of the database that holds the keys of ``scope``.

    :raises ImproperlyConfigured: the setting DATABASES does not list it, so no sweeper would look there.
    """
    using = policy.using
    try:  # The project's callable or router may send a query to find the database of a tenant.
        if callable(using):
            alias = using(scope)
        elif using:
            alias = using
        else:
            alias = router.db_for_write(IdempotencyKey)
    except DatabaseFailure as error:
        refuse_outage(error)
        raise
    if alias not in current().DATABASES:
        raise ImproperlyConfigured(
            f"The keys of {endpoint_of(scope)} go to {alias!r}, which IDEMPOTENCY['DATABASES'] does not list: "
            f"{current().DATABASES}. Set `using` in its policy, or a scope in which USING finds the database."
        )
    return alias


def has_record(policy: ResolvedPolicy, scope: str, key: str) -> bool:
    return store_for(database_for(policy, scope)).find(record_id(scope, key)) is not None


def _decide_arrival(request: KeyedRequest, policy: ResolvedPolicy, taken_over: Record | None) -> RequestOutcome:
    """Return the outcome to report for the arrival of a request that may run."""
    if request.counted_as is not None:
        return request.counted_as
    has_begun = taken_over is not None and taken_over.progress is not None
    if request.age is not None and request.present_age > policy.retention.total_seconds() and not has_begun:
        return RequestOutcome.LATE  # The record of an earlier attempt may be gone.
    return RequestOutcome.NEW if taken_over is None else RequestOutcome.TAKEOVER


@contextmanager
def outage_reported() -> Iterator[None]:
    """Report database outages during the queries that precede a claim, such as loading the user.

    :raises StoreUnavailable: the database is down.
    """
    try:
        yield
    except DatabaseFailure as error:
        refuse_outage(error)
        raise


def refuse_outage(error: DatabaseFailure) -> None:
    """:raises StoreUnavailable: ``error`` says that the database is down."""
    if is_connection_failure(error):
        drop_lost_connections()
        raise report_outage(error) from error


def report_outage(error: DatabaseFailure) -> StoreUnavailable:
    """Log why the database does not answer, as Django would, and return the error to send instead of a 500."""
    logger.error("Refused before the key was looked up: the database does not answer.", exc_info=error)
    return StoreUnavailable(error_class(error))


def _log_outage(alias: str, error: Exception) -> None:
    cause = error_class(error)
    advice = f"Run manage.py check --database {alias} for details."
    if is_missing(error):
        # Log only the first line, which names the missing table or function. The next lines quote the statement.
        cause = f"{cause}: {error}".splitlines()[0]
        advice = explain_schema(connections[alias])
    # Log the message only for connection and lock errors, where it gives the reason. Other messages may quote a row.
    elif is_connection_failure(error) or (cause.startswith("OperationalError") and is_temporary(error)):
        cause = f"{cause}: {error}"
    logger.error("Keys cannot be kept on %r: %s. %s", alias, cause, advice)


def _log_refusal(id: UUID, error: IdempotencyError) -> None:
    if isinstance(error, StoreUnavailable):
        logger.error("%s is refused: %s", id, error.reason)
    else:
        logger.info("%s is refused: %s.", id, error.slug)


def _read_replay(record: Record, attempt: Claim, request: KeyedRequest) -> Replay | None:
    """Return the response of a record that belongs to this request, or None if the record is in flight.

    :raises Interrupted: even if the content differs, because a 422 would invite the client to act again with a new key.
    :raises KeyLocked: even if the content is the same, because a replay would confirm the guess of a PIN in it.
    """
    if record.is_interrupted:
        raise Interrupted
    if _is_locked(record):
        raise KeyLocked
    if record.response is None:
        _check_running(record, attempt, request)
        return None
    if record.missing_secret:
        # Replay the record without its body. After a 503, the client would retry until the record has expired, and the
        # request would then run again.
        logger.error("%s cannot be replayed: %s.", record.id, record.missing_secret)
        return Replay(record.response)
    try:
        _check_same_request(record, attempt, request)
    except KeyReused:
        # A webhook is never locked. Its payload is not compared, so nothing can be guessed, and the 410 of KeyLocked
        # could make the provider stop its deliveries.
        is_webhook = isinstance(attempt.policy.fingerprint, EventRules)
        if not is_of_function(record.scope) and not is_webhook:
            _count_mismatch(record, attempt)
        raise
    if record.fingerprint_scheme == SCHEME_OF_FORMAT_1:
        return Replay(_note_packing(record.response, attempt.policy))
    response = record.response
    if PACKED_BY in dict(response.headers):
        response = unpack_by_operation(response, attempt.policy)
    is_of_operation = record.mode is IdempotencyMode.PHASED and not corrections.is_provisional(record)
    has_messages = MESSAGES in dict(response.headers)
    is_late = has_messages and not attempt.store.is_sealed_within(record, _DOUBLE_CLICK_SECONDS)
    return Replay(response, is_of_operation, is_late)


def _is_locked(record: Record) -> bool:
    return record.mismatches >= MOST_MISMATCHES


def _count_mismatch(record: Record, attempt: Claim) -> None:
    """Count a 422 and commit the count, because the ``KeyReused`` that follows rolls the transaction back.

    :raises KeyLocked: other requests have reached the limit since the record was read.
    :raises InProgress: the record is gone, as when a correction has replaced it. A retry is compared with the new one.
    """
    attempt.transactions.open()
    is_counted = attempt.store.count_mismatch(record, MOST_MISMATCHES)
    present = None if is_counted else attempt.store.find(record.id)
    attempt.transactions.isolate_hooks()
    attempt.transactions.commit()
    if present is not None and _is_locked(present):
        raise KeyLocked from None
    if not is_counted:
        raise InProgress from None


def _note_packing(response: RecordedResponse, policy: ResolvedPolicy) -> RecordedResponse:
    """Return the response as it would be stored now. Format 1 did not note that a codec had packed the body."""
    return replace(response, headers=(*response.headers, PACKED)) if policy.body_codec else response


def _check_running(record: Record, attempt: Claim, request: KeyedRequest) -> None:
    """:raises KeyReused: the unfinished claim belongs to a request with other content.

    An AT_MOST_ONCE claim is not compared until it has ended. It may be the correction of this very request, or may end
    as interrupted, and in both cases a 422 would invite the client to act again with a new key.
    """
    if record.mode is not IdempotencyMode.AT_MOST_ONCE:
        _check_same_request(record, attempt, request)


def _check_same_request(record: Record, attempt: Claim, request: KeyedRequest) -> None:
    try:
        check_same_request(record, attempt.row, request, attempt.policy.fingerprint)
    except CannotDecrypt as error:  # The fingerprint's secret is gone, but a sweeper can still finish the record.
        raise StoreUnavailable(str(error)) from error


def _require_may_take_over(record: Record, policy: ResolvedPolicy) -> None:
    """Check that another request may take over the claim. A claim that was made in ATOMIC mode is never taken over.

    An AT_MOST_ONCE claim never gets here with an expired lease, because ``_read_replay`` raises ``Interrupted``.

    :raises InProgress: its lease has not expired.
    :raises Held: the claim needs review.
    :raises ImproperlyConfigured: the claim belongs to a caller of this function.
    """
    if record.mode is IdempotencyMode.ATOMIC:
        caller = find_current_claim()
        while caller is not None and caller.row.owner_token != record.owner_token:
            caller = caller.outer
        if caller is not None:
            raise ImproperlyConfigured(
                "A function under @once calls itself with its own key. Look for a receiver of signals that does so."
            )
        # An ATOMIC claim is visible only if code in the view committed it without its seal.
        logger.error("%s: an ATOMIC claim was committed without an outcome. It needs review.", record.id)
        raise Held
    if record.lease_left is not None and record.lease_left > 0:
        # Waiting for as long as the claim has existed doubles the pause with each retry. The client needs few requests,
        # and has its response within twice the time that the work takes.
        pause = max(1.0, record.age)
        raise InProgress(min(pause, record.lease_left, policy.longest_pause))
