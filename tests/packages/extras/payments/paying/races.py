"""Two workers that start together seldom meet between a check and its write. These do."""

from contextlib import suppress
from multiprocessing import get_context
from threading import BrokenBarrierError

from django.db import connection

PATIENCE = 0.5
"""Seconds to wait for the other worker, which may itself be waiting for this one's key."""


def is_claim_on_the_shop(sql):
    """Return whether this statement locks or changes the shop's own rows, in a transaction."""
    if not connection.in_atomic_block or "idempotency_" in sql:
        return False
    return sql.startswith(("UPDATE", "INSERT", "DELETE")) or "FOR UPDATE" in sql


def meet_before_writing(send):
    """Return ``send`` for two forked workers. Each has read all that it can before either locks or changes a row."""
    barrier = get_context("fork").Barrier(2)

    def send_and_meet():
        has_met = False

        def meet(execute, sql, *arguments):
            nonlocal has_met
            if not has_met and is_claim_on_the_shop(sql):
                has_met = True
                with suppress(BrokenBarrierError):
                    barrier.wait(PATIENCE)
            return execute(sql, *arguments)

        with connection.execute_wrapper(meet):
            response = send()
        barrier.abort()  # The other worker need not wait for one that has written nothing.
        return response

    return send_and_meet
