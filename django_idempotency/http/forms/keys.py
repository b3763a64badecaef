"""Decide whether the key of a request is a form's, and deal with a form that has none."""

import re
from collections.abc import Mapping
from contextvars import ContextVar

from django.http import HttpRequest

from ...core.fingerprint import Body, FormBody, JsonBody, MultipartBody
from ...core.policy import ResolvedPolicy
from ...internals.django.requests import parsed_form
from ...keys import FORM_FIELD, from_form
from ...notices import warn_once
from ..plan import Plan
from ..requests import read_key

is_from_test_client: ContextVar[bool] = ContextVar("django_idempotency_is_from_test_client", default=False)
"""Whether one of the clients in ``testing/`` is sending the request."""

_MOST_FORMER_KEYS = 5

_IN_JSON = re.compile(rb'"%b"\s*:\s*"([^"]*)"' % FORM_FIELD.encode())


def is_key_of_form(key: str, policy: ResolvedPolicy, body: Body) -> bool:
    """Return whether the key is the value of the form's field, whichever function of the policy has found it.

    Any other key, such as an order's id, may stay the same on a new page, so the rules would block its correction.
    """
    if policy.key is from_form:
        return True
    # The pattern stops at each quotation mark, so a large document is first searched for the bare name.
    if isinstance(body, JsonBody) and FORM_FIELD.encode() in body.raw:
        found = _IN_JSON.search(body.raw)
        return found is not None and found[1] == key.encode()
    return isinstance(body, FormBody | MultipartBody) and (FORM_FIELD, key) in body.fields


def read_former_keys(body: Body) -> tuple[str, ...]:
    """Return the page's own key and the latest that ``forms.js`` has replaced. They are few, as each is looked up."""
    fields = dict(body.fields) if isinstance(body, FormBody | MultipartBody) else {}
    keys = fields.get("_idempotency_former_keys", "").split()
    return (*keys[:1], *keys[1:][-_MOST_FORMER_KEYS:])


def read_key_of_test(request: HttpRequest, policy: ResolvedPolicy) -> str | None:
    """Return the header of our test client, if the request would otherwise get 400 for its missing field."""
    if policy.key is from_form and policy.required and is_from_test_client.get():
        return read_key(request)
    return None


def warn_of_missing_key(plan: Plan, request: HttpRequest) -> None:
    """Tell the developer why a form's request has no key, because the customer's page does not."""
    form = parsed_form(request)  # Only if something has parsed it, as Django's protection against CSRF does.
    if plan.policy.key is None and isinstance(form, Mapping) and FORM_FIELD in form:
        warning = "A request to %s has a key in its form, which is not read: set key=from_form."
        warn_once(plan.endpoint, warning, plan.endpoint)
    if plan.policy.key is from_form and "HTTP_ORIGIN" in request.META:  # Browsers send it, and tests and scripts don't.
        warning = "A browser has sent a form to %s without a key. Put {%% idempotency_key %%} into that form."
        warn_once(plan.endpoint, warning, plan.endpoint)
