"""AT_MOST_ONCE mode: the claim commits first, the view runs as it does without a key, and the seal follows.

Nothing can be rolled back, and the view may have called another system. So once it has begun, it runs again only if it
has refused the request, or asked for a retry, and has written nothing. After any other failure, and after a kill, the
claim stays until its retention ends. It is then *interrupted*: a retry gets an error, and no sweeper takes it over.

An outside call before a response that releases the key is repeated by the retry, as it is without a key.

With ATOMIC_REQUESTS, the claim commits what ran before the view, such as the authentication. The view gets a new
transaction, with what the authentication has chosen by ``SET LOCAL``. It ends before the response is rendered, as it
does without a key.
"""

from __future__ import annotations

import logging

from django.db import Error as DatabaseFailure, connections, transaction

from ..core.causes import Cause, Reason
from ..core.errors import (
    IdempotencyError,
    Interrupted,
    LeaseLost,
    StoreUnavailable,
    fails_whole_request,
    without_arguments,
)
from ..core.outcome_rules import Decision, declared_status
from ..core.request_outcomes import RequestOutcome
from ..core.states import ClaimAnswer, RecordedResponse
from ..failpoints import hit_failpoint
from ..storage.standbys import require_replicated
from ..transactions.committed_writes import CommittedWrites
from ..transactions.connecting import repeat_if_broken
from ..transactions.errors import error_class
from ..transactions.local_settings import Values, write_values
from . import corrections
from .claim import CLIENT_ERRORS, Claim, HandlerResult
from .leased import commit_before_claim, release_committed

logger = logging.getLogger("django_idempotency")


class AtMostOnceClaim(Claim):
    wraps_handler = False
    after_lost_seal = "its client gets the response all the same"

    writes: CommittedWrites

    _may_have_run = True
    """False if the attempt was given up before its view."""

    _settings: dict[str, Values] | None = None
    """What was set in the transactions of ATOMIC_REQUESTS before the claim. Without it, a tenant could see too much."""

    def try_claim(self) -> ClaimAnswer:
        if self._settings is None:
            self._settings = self.transactions.read_settings()
        commit_before_claim(self)
        return self.store.claim_committed(self.row)

    def begin(self) -> None:
        self.guards.remove(has_failed=False)
        self.start_renewal()
        try:
            require_replicated(self.connection)  # After a failover without the claim, a retry would run the view again.
        except IdempotencyError as error:
            raise StoreUnavailable(str(error.__cause__)) from error
        self.transactions.open()
        if self.transactions.blocks:  # those of ATOMIC_REQUESTS
            for alias, values in (self._settings or {}).items():
                write_values(connections[alias], values)
            self.transactions.reopen()
        self.writes = CommittedWrites()

    def give_up(self, error: BaseException) -> None:
        self._may_have_run = False
        super().give_up(error)

    def release(self) -> bool:
        return release_committed(self)

    def before_rendering(self) -> None:
        """End the transactions of ATOMIC_REQUESTS, as Django does at this point."""
        self.writes.enter_handler()  # What its on_commit hooks do is the work of the view.
        try:
            self.transactions.commit()
        finally:
            self.writes.leave_handler()

    def keeps_writes_after(self, error: BaseException) -> bool:
        self.transactions.roll_back()
        # Without a write, such a 4xx releases the key, so its exception can go its usual way.
        return not isinstance(error, CLIENT_ERRORS) or self.writes.have_lasting_effect()

    def _finish(self, result: HandlerResult) -> None:
        ruling = self.policy.outcomes.rule_on(result.status, result.exception, result.judged_as)
        # As in the other modes, an error such as 409 is not final if a failed query may have caused it.
        is_final = ruling.decision is Decision.SEAL and not (result.is_refusal and self.writes.had_operational_error)
        has_crashed = _has_crashed(result)
        may_run_again = ruling.forces_release or result.asks_for_retry or not (has_crashed or result.is_unexplained)
        if is_final:  # such as 201
            self._record(result, is_correctable=False)
        elif may_run_again and not self.writes.have_lasting_effect():  # such as 400 before any write
            self._release()
        elif has_crashed:  # such as 500
            self._interrupt(f"the view has failed, and answered with {result.status}")
        else:  # such as 400 after a write
            self._record(result, is_correctable=result.is_refusal)

    def _abandon(self, error: BaseException | None) -> None:
        self.transactions.roll_back()
        if not self._may_have_run or (self._allows_retry(error) and not self.writes.have_lasting_effect()):
            self._release()
            return
        self._interrupt(f"the view has raised {error_class(error)}" if error else "the view was stopped")
        if fails_whole_request(error):  # Its text would say that nothing was kept, or ask for a retry.
            raise Interrupted from error

    def _allows_retry(self, error: BaseException | None) -> bool:
        """Return whether an exception that leaves the view releases the key, provided that nothing was written."""
        if isinstance(error, CLIENT_ERRORS):
            return True
        if isinstance(error, IdempotencyError) and error.retry_after is not None:  # from a function under @once
            return True
        return isinstance(error, Exception) and self.policy.outcomes.rule_on(500, error, None).forces_release

    def _release(self) -> None:
        hit_failpoint("before_release")
        if self.release():
            logger.info("%s is released.", self.row.id)
            self.ended = RequestOutcome.RELEASED
        hit_failpoint("after_release")

    def _interrupt(self, why: str) -> None:
        """End the lease, so that a retry need not wait for its answer. Reporting the failure is up to the project."""
        self.stop_renewal()
        self.ended = RequestOutcome.INTERRUPTED
        row, reason = self.row, Reason(why, Cause.INTERRUPTED)
        try:
            repeat_if_broken(
                self.connection, lambda: self.store.hold(row.id, row.owner_token, reason, sweep_after=0, end_lease=True)
            )
        except DatabaseFailure:
            self.end_lease_later()
        logger.warning("%s is interrupted: %s.", row.id, why)

    def _record(self, result: HandlerResult, *, is_correctable: bool) -> None:
        """The view has acted, so its client gets the response even if this fails. Only a retry is left in doubt."""
        try:
            response = result.record()
            if is_correctable:
                response = corrections.note_correctable(response, self)
        except Exception as error:
            self._fail_to_record(error)
            if result.is_stream:  # It may have lost its first chunks.
                result.discard()
                raise
            return
        hit_failpoint("before_seal")
        self.stop_renewal()
        try:
            repeat_if_broken(self.connection, lambda: self._seal_alone(response))
        except LeaseLost:
            pass  # A person has decided, or a first try has sealed it and lost its connection.
        except Exception as error:  # noqa: BLE001 - logged
            self._fail_to_record(error)
        else:
            self.log_sealed(response)
            hit_failpoint("after_commit")

    def _fail_to_record(self, error: Exception) -> None:
        # Without the traceback, whose variables have the body.
        logger.error("%s: its response could not be recorded: %s.", self.row.id, error_class(without_arguments(error)))
        self._interrupt(f"the view has answered, and recording that has raised {error_class(error)}")

    def _seal_alone(self, response: RecordedResponse) -> None:
        """Seal in a transaction of its own, even after the lease, unless the claim has another owner by now."""
        durable = not self.connection.in_atomic_block
        if self.corrected is None:
            self._seal(response, durable=durable)
            return
        beside = self.row
        try:
            with transaction.atomic(using=self.store.alias):
                corrections.take_place(self, self.corrected)
                self._seal(response, durable=durable)
        except BaseException:
            self.row = beside  # The rollback has taken back what take_place() has done.
            raise


def _has_crashed(result: HandlerResult) -> bool:
    """An exception handler may send a crash with any status. Some projects send every error with 200."""
    if result.status >= 500 or (declared_status(result.exception) or 0) >= 500:
        return True
    return result.exception is not None and not result.is_refusal
