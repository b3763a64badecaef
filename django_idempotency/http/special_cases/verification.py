"""Refuse each request that the ``verify`` of its policy does not accept."""

from __future__ import annotations

from typing import Any

from django.db import Error as DatabaseFailure
from django.http import HttpRequest, UnreadablePostError

from ...awaiting import awaited
from ...claims.claiming import refuse_outage
from ...core.errors import InvalidSignature, MalformedBody, MethodNotAllowed, without_arguments
from ...core.policy import ResolvedPolicy
from ..bodies import BROKEN_OFF, call_and_rewind
from ..plan import Plan


def require_signature(plan: Plan, request: HttpRequest, view_request: Any) -> None:
    """Return only if the request may run the view, or get a recorded response.

    :param view_request: the request that the view gets.
    :raises IdempotencyError: the request is refused.
    """
    if plan.refuses_method:
        raise MethodNotAllowed(sorted(plan.policy.methods))
    try:
        is_valid = call_and_rewind(request, view_request, _verify, plan.policy, view_request)
    except Exception as error:
        without_arguments(error)  # Keep the signing secret, a local variable of verify, out of error reports.
        if isinstance(error, UnreadablePostError):
            raise MalformedBody(BROKEN_OFF) from error
        if isinstance(error, DatabaseFailure):
            refuse_outage(error)
        raise error  # noqa: TRY201 - On Python 3.10, a bare raise would bring the traceback back.
    if not is_valid:
        raise InvalidSignature


def _verify(policy: ResolvedPolicy, request: Any) -> bool:
    result = None if policy.verify is None else awaited(policy.verify(request))
    if result and result is not True:  # HttpResponseForbidden() is true as well.
        raise TypeError(f"The verify of a policy must return True or False, not {type(result).__name__}.")
    return result is True
