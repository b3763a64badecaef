"""Recognize the query of a claim on PostgreSQL."""

CLAIM_MARKS = ("idempotency_claim", "'idempotency_record_v2'::regproc")
"""The query has the first if it calls a function, and the second if it is plain."""


def is_claim(sql):
    return any(mark in sql for mark in CLAIM_MARKS)
