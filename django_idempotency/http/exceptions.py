"""Make Django's response to an exception before the commit, so that it is recorded with the writes that stay."""

from __future__ import annotations

from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
from django.http import Http404, HttpRequest
from django.http.multipartparser import MultiPartParserError
from django.http.response import HttpResponseBase

from ..claims.claim import Claim
from ..internals.django import db, handlers
from ..transactions.held_work import held_work
from ..transactions.writes import Writes
from .recording import is_refusal

CLIENT_ERRORS = (BadRequest, Http404, MultiPartParserError, PermissionDenied, SuspiciousOperation)
"""Django makes a 4xx of these."""


def respond_to_refusal(request: HttpRequest, error: Exception, claim: Claim) -> HttpResponseBase | None:
    """Return the 4xx that Django or a middleware makes of ``error``. None if it must propagate, and roll back."""
    if getattr(request, "resolver_match", None) is None:
        return None  # The caller is not Django's handler, and may expect the error.
    is_client_error = isinstance(error, CLIENT_ERRORS)
    if not (is_client_error or handlers.exception_hooks_of(request)) or not claim.keeps_writes_after(error):
        return None
    used = [block.connection for block in claim.transactions.blocks.values()]
    by_middleware = Writes(used)
    old_hooks = len(db.hooks_of(claim.connection))
    try:
        response: HttpResponseBase | None = handlers.call_exception_hooks(request, error)
    finally:
        by_middleware.stop()
    if response is None and is_client_error:
        response = handlers.respond_to_exception(request, error)
    if response is not None and is_refusal(response.status_code, error):
        for connection in used:
            if connection is not claim.connection and claim.transactions.is_request_atomic(connection.alias):
                connection.set_rollback(True)  # The exception would have left its block.
        return response
    # Django calls the middleware after the rollback. It must run again only if that undoes its log of the crash.
    new_hooks = [hook for _, hook, _ in db.hooks_of(claim.connection)[old_hooks:]]
    if not (new_hooks or by_middleware.has_sent_write()):
        handlers.skip_exception_hooks(request, error, response)
    elif held := held_work.get(claim.transactions):
        held.drop(new_hooks)  # Its second run sends them.
    return None
