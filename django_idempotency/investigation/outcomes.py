"""What a record says about how its request has ended, and the words for that which people in support use."""

from contextlib import suppress

from django.utils.translation import gettext as _, gettext_lazy, pgettext_lazy

from ..core.headers import DECLINED, FORM_ERRORS, GIVEN_UP, NOT_DECLINED, PROVISIONAL
from ..models import IdempotencyKey
from ..storage.contents import read_response
from ..storage.encryption import CannotDecrypt

_REFUSALS = range(400, 500)
ERRORS = 500
"""The first status of an error. The status of a released request is higher."""

_WORDS = {
    200: gettext_lazy("answered normally"),
    201: gettext_lazy("went through"),
    202: gettext_lazy("accepted, perhaps still open"),
    300: gettext_lazy("sent to a page"),
    400: pgettext_lazy("idempotency", "refused"),
    402: pgettext_lazy("idempotency", "declined"),
    500: pgettext_lazy("idempotency", "error"),
}


def has_no_answer(key: IdempotencyKey) -> bool:
    """Return whether the request is unfinished, has ended with an error, or was released."""
    return key.response_status is None or key.response_status >= ERRORS


def was_refused(key: IdempotencyKey) -> bool:
    """Return whether the request was refused, declined or given up."""
    if key.response_status == 409:  # Inertia redirects with that status.
        return all(name.lower() != "x-inertia-location" for name, _value in read_headers(key))
    return key.response_status in _REFUSALS or was_declined(key)


def was_declined(key: IdempotencyKey) -> bool:
    """The operation of a form ends with a redirect even if its call was declined, so a note says which it was."""
    if key.response_status == 402:
        return True
    return key.operation is not None and DECLINED in read_headers(key) and is_for_browser(key)


def is_for_browser(key: IdempotencyKey) -> bool:
    """Return whether the response is a redirect, or tells htmx or Inertia what to show, such as another page."""
    if key.response_status in range(300, 400):
        return True
    return any(name.lower().startswith(("hx-", "x-inertia")) for name, _value in read_headers(key))


def read_headers(key: IdempotencyKey) -> list[tuple[str, str]]:
    """Return the headers and notes of the response, or none if they cannot be read."""
    if key.response_status is not None:
        with suppress(CannotDecrypt, IdempotencyKey.DoesNotExist):  # The column is deferred, and the row may be gone.
            return list(read_response(key.pk, key.response_status, key.response_headers or (), None).headers)
    return []


def describe_answer(key: IdempotencyKey) -> str:
    """Return ``declined (402)`` for a record that has a response. A form's status says nothing, so it is left out."""
    status, headers = key.response_status or 0, read_headers(key)
    if FORM_ERRORS in headers:
        return _("form shown again with errors")
    if PROVISIONAL in headers:
        return _("page shown, apparently nothing saved")
    if was_declined(key):
        words = _("given up") if GIVEN_UP in dict(headers) else str(_WORDS[402])
        return f"{words} (402)" if status == 402 else words
    if is_for_browser(key) and not was_refused(key) and not has_no_answer(key):
        return _("no decline reported; check whether it went through") if NOT_DECLINED in headers else str(_WORDS[300])
    usual = _WORDS.get(status) or _WORDS.get(status // 100 * 100, _WORDS[ERRORS])
    return f"{usual} ({status})"
