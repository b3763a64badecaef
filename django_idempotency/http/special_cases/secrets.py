"""Warn of a view whose responses put a credential into the table of keys, in clear text."""

from __future__ import annotations

from collections import Counter
from functools import partial

from ...claims.claim import Claim
from ...conf import current
from ...core.secret_fields import find_secret_field
from ...core.states import RecordedResponse
from ...notices import noticed, warn_once

_FIRST_RESPONSES = 10
_SMALL_BODY = 4096
_SHORTEST_GAP = 100
_BYTES_PER_SKIPPED_RESPONSE = 8

# By endpoint. If threads race, a response more or less is searched.
_seen: Counter[str] = Counter()
_next_sample: Counter[str] = Counter()


def warn_if_secret(endpoint: str, response: RecordedResponse, claim: Claim) -> None:
    """Warn if the claim stores the body of ``response`` as it is, and that body has a credential."""
    body = response.body
    policy = claim.policy
    if not body or len(body) > policy.max_response_bytes:
        return
    if response.status >= 400:  # An error names the fields that are wrong.
        return
    if not policy.warn_of_secrets or policy.body_codec or current().ENCRYPTION_KEYS:
        return
    if not _take_sample(endpoint, len(body)):
        return
    field = find_secret_field(body)
    if field is None:
        return
    if claim.is_over:
        _warn(endpoint, field)
    else:
        claim.after_end.append(partial(_warn, endpoint, field))


def _take_sample(endpoint: str, size: int) -> bool:
    """Count a response, and return whether it is to be searched.

    A search takes time for each byte. The gap to the next one grows likewise, so the average cost stays the same.
    """
    if noticed.receivers:  # A test must not depend on the requests before it.
        return True
    number = _seen[endpoint] = _seen[endpoint] + 1
    is_early_and_small = number <= _FIRST_RESPONSES and size <= _SMALL_BODY
    if not is_early_and_small and number < _next_sample[endpoint]:
        return False
    _next_sample[endpoint] = number + _SHORTEST_GAP + size // _BYTES_PER_SKIPPED_RESPONSE
    return True


def _warn(endpoint: str, field: str) -> None:
    warn_once(
        endpoint,
        "%s returns a field like %r, which is stored in clear text for retries. Set IDEMPOTENCY['ENCRYPTION_KEYS'], "
        "give the view a policy with max_response_bytes=0, or leave it unprotected. If the field is no secret, set "
        "warn_of_secrets=False in the policy.",
        endpoint,
        field,
    )
