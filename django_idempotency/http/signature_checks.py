"""Refuse each request that the ``verify`` of its policy does not accept, and log why."""

import inspect
from annotationlib import Format
from collections.abc import Callable

from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
from django.db import Error as DatabaseFailure
from django.http import Http404, HttpRequest, RawPostDataException, UnreadablePostError

from ..awaiting import awaited
from ..claims.claim_or_replay import refuse_outage
from ..core.errors import IdempotencyError, InvalidSignature, MalformedBody, MethodNotAllowed, without_arguments
from ..notices import log_once
from ..webhooks import refusal_reasons
from .bodies.lengths import BROKEN_OFF
from .bodies.streams import call_and_rewind
from .plan import Plan

_NO_MISTAKES = (
    BadRequest,
    DatabaseFailure,
    Http404,
    IdempotencyError,
    PermissionDenied,
    SuspiciousOperation,
    UnreadablePostError,
)
"""Errors that a correct ``verify`` may raise."""


def require_signature(plan: Plan, request: HttpRequest, view_request: object) -> None:
    """Return only if the request may run the view, or get a recorded response.

    :param view_request: the request that the view gets.
    :raises IdempotencyError: the request is refused.
    """
    if plan.refuses_method:
        raise MethodNotAllowed(sorted(plan.policy.methods))
    try:
        is_valid = call_and_rewind(request, view_request, _verify, plan, view_request)
    except Exception as error:
        without_arguments(error)  # Keep the signing secret, a local variable of verify, out of error reports.
        if isinstance(error, UnreadablePostError):
            raise MalformedBody(BROKEN_OFF) from error
        if isinstance(error, DatabaseFailure):
            refuse_outage(error)
        raise
    if not is_valid:
        raise InvalidSignature


def _verify(plan: Plan, request: object) -> bool:
    verify = plan.policy.verify
    if verify is None:
        return False
    reasons: list[str] = []
    token = refusal_reasons.set(reasons)
    try:
        result = awaited(verify(request))
    except Exception as error:
        # The REST framework and Django Ninja refuse a request by an error with a status.
        if not isinstance(error, _NO_MISTAKES) and not hasattr(error, "status_code"):
            _log_refusal(plan, _explain_error(verify, error))
        raise
    finally:
        refusal_reasons.reset(token)
    if result is True:
        return True
    if result:  # HttpResponseForbidden() is true as well.
        raise TypeError(f"The verify of a policy must return True or False, not {type(result).__name__}.")
    for reason in reasons or [_explain_result(result)]:
        _log_refusal(plan, reason)
    return False


def _explain_result(result: object) -> str:
    if result is None:
        return "The verify function returned None. It must return True for a valid signature."
    return "The verify function did not accept it. Check its secret, and that it uses the exact bytes of request.body."


def _explain_error(verify: Callable[..., object], error: Exception) -> str:
    """The message of the error is left out, because it may quote the secret or the request."""
    if isinstance(error, RawPostDataException):
        return "Its body was consumed before it was verified. Read request.body before request.POST or request.read()."
    if isinstance(error, TypeError) and not _takes_one_argument(verify):
        return "The verify function must take the request as its only argument. Wrap it: verify=lambda request: ..."
    return f"The verify function raised {type(error).__name__}. It must return True, or False for a bad signature."


def _takes_one_argument(function: Callable[..., object]) -> bool:
    try:
        inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF).bind(None)
    except TypeError:
        return False
    except ValueError:
        pass  # A built-in function may not tell.
    return True


def _log_refusal(plan: Plan, reason: str) -> None:
    # Only once, because anybody can send such requests.
    log_once("A request to %s failed its signature check. %s (Logged once in each process.)", plan.endpoint, reason)
