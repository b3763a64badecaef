"""The result of a handler, for tests that end a claim themselves."""

from django_idempotency.claims.endings import HandlerResult, Kind


def result_of(status, record, exception=None):
    return HandlerResult(Kind.SUCCESS if status < 400 else Kind.FAILURE, status, record, exception)
