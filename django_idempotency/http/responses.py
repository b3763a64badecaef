"""Turn a response into the value that is recorded, and a recorded value into a response.

The status that decides whether a response is recorded can be another one than the client gets.
"""

from __future__ import annotations

import gzip
import json
import logging
import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from io import BytesIO
from itertools import chain
from typing import Any, cast

from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation, ValidationError
from django.db import Error as DatabaseFailure
from django.forms import BaseForm, BaseFormSet
from django.forms.formsets import DELETION_FIELD_NAME
from django.forms.utils import ErrorList
from django.http import (
    Http404,
    HttpRequest,
    HttpResponse,
    HttpResponsePermanentRedirect,
    HttpResponseRedirect,
    JsonResponse,
    StreamingHttpResponse,
)
from django.http.response import HttpResponseBase, HttpResponseRedirectBase
from django.utils.cache import patch_vary_headers

from ..conf import current
from ..core.errors import ResponseNotStored, without_arguments
from ..core.headers import SENDFILE, is_header_name, may_be_replayed
from ..core.outcome_rules import declared_status
from ..core.policy import ResolvedPolicy
from ..core.states import RecordedResponse
from ..storage.errors import transient_cause

logger = logging.getLogger("django_idempotency")

REPLAYED = "Idempotent-Replayed"
"""The header of a replay."""

_BODY_HEADERS = frozenset({"content-type", "content-encoding", *SENDFILE})
"""A body cannot be read without these, so they are recorded even if the policy does not name them."""

_RESULT_HEADERS = ("Location", "Content-Location", "ETag", "Last-Modified", "Link")
"""These describe the result of an operation. If the view sets them, they are not recorded, so they are not sent."""

_REFUSAL_HEADERS = ("Retry-After", "WWW-Authenticate")
"""These ask the client to try again. They go with a refusal that the result of an operation replaces."""

_CLASS = ":class"
_CLASSES = {cls.__name__: cls for cls in (JsonResponse, HttpResponseRedirect, HttpResponsePermanentRedirect)}
"""A middleware may change each response of such a class. So a record notes the class, and its replay has it too."""

_EXCEPTION = (":exception", "true")
"""This notes ``response.exception``, by which a middleware tells an error with status 200 from a success."""

_ACCEPTS_GZIP = re.compile(r"\bgzip\b(?!\s*;\s*q=0(?:\.0*)?\s*(?:,|$))", re.IGNORECASE)

_PACKED_HEADERS = ("Content-Encoding", "Content-Digest", "Repr-Digest", "Digest", "Content-MD5")
"""These describe the packed bytes. A client that checks a digest would reject the unpacked ones."""

_LARGEST_UNPACKED = 1024 * 1024
"""A few kilobytes of gzip can hold JSON that takes seconds to parse. A larger body is sent as it was recorded."""

_IS_MARK = re.compile(r"_csp_|.*_exempt$")
"""The attributes by which decorators, such as ``xframe_options_exempt``, mark a response for a middleware."""

_IS_JSON = re.compile(r"application/([^;]+\+)?json\s*(;|$)", re.IGNORECASE)


def capture(response: HttpResponseBase, policy: ResolvedPolicy) -> RecordedResponse:
    """Return what a retry will receive. A stream is read up to the limit of the policy, and can still be sent."""
    limit = policy.max_response_bytes
    body = _read_stream(response, limit) if response.streaming else cast("HttpResponse", response).content
    notes = [(_CLASS, name) for name, cls in _CLASSES.items() if isinstance(response, cls)]
    if response.status_code < 400 and getattr(response, "exception", False):
        notes.append(_EXCEPTION)
    return policy.pack(RecordedResponse(response.status_code, (*_select_headers(response, policy), *notes), body))


def replay(recorded: RecordedResponse, policy: ResolvedPolicy, request: HttpRequest) -> HttpResponse:
    """Return the recorded response to a retry, with the header ``Idempotent-Replayed``.

    :raises ResponseNotStored: the body was not recorded, or cannot be unpacked any more.
    """
    response = build_response(policy.unpack(recorded), request)
    response[REPLAYED] = "true"
    if former := current().REPLAYED_HEADER:
        response[former] = "true"
    return response


def build_response(original: RecordedResponse, request: HttpRequest) -> HttpResponse:
    """Return a response with this status, body and headers.

    :raises ResponseNotStored: there is no body.
    """
    if original.body is None:
        raise ResponseNotStored(original.status, [each for each in original.headers if each[0].lower() == "location"])
    cls = _CLASSES.get(dict(original.headers).get(_CLASS, ""), HttpResponse)
    response = _make(cls, original.body, original.status)
    del response["Content-Type"]
    for name, value in original.headers:
        if is_header_name(name):
            response[name] = value
    _set_url(response)
    if _EXCEPTION in original.headers:
        vars(response)["exception"] = True
    if response.get("Content-Encoding") == "gzip" and not _ACCEPTS_GZIP.search(
        request.headers.get("Accept-Encoding", "")
    ):
        _decompress(response)
    return response


def _make(cls: type[HttpResponse], body: bytes, status: int) -> HttpResponse:
    """Return a response of this class. Its own constructor would make the body of data, or of a URL."""
    response = cls.__new__(cls)
    HttpResponse.__init__(response, body, status=status)
    return response


def _convert(response: HttpResponse, cls: type[HttpResponse]) -> HttpResponse:
    converted = _make(cls, response.content, response.status_code)
    converted.headers, converted.cookies = response.headers, response.cookies
    vars(converted).update({name: value for name, value in vars(response).items() if _IS_MARK.match(name)})
    return converted


def _set_url(response: Any) -> None:
    """Set the attribute ``url`` of a redirect, which middleware and Django's test client read."""
    if 300 <= response.status_code < 400 and not isinstance(response, HttpResponseRedirectBase):  # which reads Location
        response.url = response.get("Location")


def _decompress(response: HttpResponse) -> None:
    try:
        with gzip.GzipFile(fileobj=BytesIO(response.content)) as packed:
            unpacked = packed.read(_LARGEST_UNPACKED + 1)
    except (OSError, EOFError, zlib.error):
        return  # It is not gzip, although the view says so. The first client got the same bytes.
    if len(unpacked) <= _LARGEST_UNPACKED:
        response.content = unpacked
        for name in _PACKED_HEADERS:
            del response[name]


def discard(response: HttpResponseBase) -> None:
    """Close the streams and files of a response that is not sent. ``close()`` would also end the request."""
    closers: list[Callable[[], object]] = getattr(response, "_resource_closers", [])
    while closers:  # They would keep what they close, such as a file that reads from a generator.
        try:
            closers.pop(0)()
        except Exception as error:
            logger.exception("A response that is not sent could not be closed.", exc_info=without_arguments(error))
    if isinstance(response, StreamingHttpResponse):
        response.streaming_content = ()  # Django cannot close a generator inside chain() or map(), but Python does now.


def replace_result(response: HttpResponseBase, sealed: HttpResponse) -> HttpResponseBase:
    """Replace the response of the view by the one that its operation has sealed, which a retry will receive too."""
    if response.streaming:
        return sealed
    for name in _RESULT_HEADERS + (_REFUSAL_HEADERS if response.status_code >= 400 else ()):
        del response[name]
    return replace_content(response, sealed)


def replace_content(response: HttpResponseBase, new: HttpResponse) -> HttpResponseBase:
    """Give ``response`` the status, body and headers of ``new``, and keep the headers that only ``response`` has.

    The content of a stream cannot be replaced, so ``new`` is returned instead.
    """
    if response is new or response.streaming:
        return new
    replaced = cast("HttpResponse", response)
    replaced.status_code = new.status_code
    replaced.content = new.content
    del replaced["Content-Encoding"]
    del replaced["Content-Length"]  # A server would cut the new content off there.
    if not new.has_header("Content-Type"):
        del replaced["Content-Type"]
    for name, value in new.items():
        if name.lower() == "vary":
            add_vary(replaced, value)
        else:
            replaced[name] = value
    replaced.cookies.update(new.cookies)
    _set_url(replaced)
    if REPLAYED in new and type(new) in _CLASSES.values() and not isinstance(replaced, type(new)):
        return _convert(replaced, type(new))
    return _update_data(replaced) if hasattr(replaced, "data") else replaced


def add_vary(response: HttpResponse, fields: str) -> None:
    """Add the fields of another ``Vary`` header to that of ``response``."""
    patch_vary_headers(response, [field.strip() for field in fields.split(",") if field])


def _update_data(response: Any) -> HttpResponse:
    """Set the ``data`` of a REST framework response to what its body says, because a middleware may send it instead.

    If the body is not JSON, return a plain response: its old ``data`` would look like another result.
    """
    try:
        response.data = parse_data(response)
    except (ValueError, RecursionError):
        return _convert(response, HttpResponse)
    return cast("HttpResponse", response)


def parse_data(response: HttpResponse) -> Any:
    """Return what the body says, or None if it is empty.

    :raises ValueError: the body is not JSON.
    """
    if not response.content:
        return None
    if not _IS_JSON.match(response.get("Content-Type", "")):
        raise ValueError("not JSON")
    return json.loads(response.content)


def _select_headers(response: HttpResponseBase, policy: ResolvedPolicy) -> tuple[tuple[str, str], ...]:
    wanted = policy.replay_headers
    kept = {*_BODY_HEADERS, "location"} if 300 <= response.status_code < 400 else _BODY_HEADERS
    return tuple(
        (name, value)
        for name, value in response.items()
        if (wanted is None or name.lower() in wanted or name.lower() in kept) and may_be_replayed(name)
    )


def _read_stream(response: Any, limit: int) -> bytes | None:
    if response.is_async:
        return None
    chunks: Iterator[bytes] = iter(response.streaming_content)
    read: list[bytes] = []
    size = 0
    for chunk in chunks:
        read.append(chunk)
        size += len(chunk)
        if size > limit:
            response.streaming_content = chain(read, chunks)
            return None
    response.streaming_content = iter(read)
    return b"".join(read)


# --- what decides whether a response is recorded ---

_STATUS_OF = {Http404: 404, PermissionDenied: 403, ValidationError: 400, SuspiciousOperation: 400, BadRequest: 400}
"""Django's own exceptions, which a project may render as it likes."""


def find_statuses(
    response: HttpResponseBase, status: int, exception: BaseException | None, have_errors: list[bool]
) -> tuple[int, int | None]:
    """Return the status of the outcome, which is 400 for a form with errors, and the status to judge it by, if any.

    These are ``status`` and ``judged_as`` of the :class:`HandlerResult`.

    :param have_errors: what :func:`find_form_errors` found.
    """
    # Django's own views show a form with errors with status 200, others with 422. If only some forms have errors, the
    # view may have saved the others. Its status stays, so that the key is released only if nothing was written.
    if have_errors and all(have_errors):
        status = 400
    return status, 400 if exception is None and any(have_errors) else _judge(response, exception)


def _judge(response: HttpResponseBase, exception: BaseException | None) -> int | None:
    """Return a status that says more than that of the response about whether another attempt can succeed, or None."""
    if isinstance(exception, DatabaseFailure) and transient_cause(exception):
        return 503
    declared = declared_status(exception)
    if response.has_header("Retry-After") and any(each in range(400, 500) for each in (response.status_code, declared)):
        return 503
    if (declared or response.status_code) == 422 and _is_about_input(exception):
        return 400
    if exception is None or declared is not None:
        return None
    known = next((status for cls, status in _STATUS_OF.items() if isinstance(exception, cls)), None)
    # Some projects send every error with status 200, and a code in the body.
    return 500 if known is None and response.status_code < 400 else known


def _is_about_input(exception: BaseException | None) -> bool:
    """Return ``True`` for a ``ValidationError`` of any package, such as pydantic's, ``False`` otherwise."""
    names = (cls.__name__ for cls in type(exception).__mro__)
    return "ValidationError" in names or getattr(exception, "default_code", None) == "invalid"


def find_form_errors(request: HttpRequest, response: Any) -> Iterator[bool]:
    """Yield for each form on a page whether it has errors, if the view has read it from the body and validated it."""
    if getattr(response, "status_code", None) not in (200, 422):
        return
    context = getattr(response, "context_data", None)
    renderer = getattr(response, "accepted_renderer", None)
    # Not by the media type: the browsable API shows the data of an API, which may report errors of a success.
    if getattr(renderer, "format", None) == "html" or hasattr(renderer, "get_template_context"):
        context = response.data
    for value in _members(context):
        for form in (value, *_members(value)):  # A view can pass its forms in a list or a dictionary.
            if _is_a(ErrorList, form):
                # The admin wraps its forms, and lists the errors of all of them.
                yield bool(form)
            elif _is_validated(form, request) and not _is_deleted(form):
                yield _has_errors(form, request)


def _has_errors(form: Any, request: HttpRequest) -> bool:
    if not _is_a(BaseFormSet, form):
        return bool(form.errors)
    # A formset does not count the errors of a row that was to be deleted, even if its clean() has refused that.
    rows = (row for row in form.forms if _is_validated(row, request))
    return form.total_error_count() > 0 or any(DELETION_FIELD_NAME in row.errors for row in rows)


def _members(value: Any) -> Iterable[Any]:
    if _is_a(dict, value):
        # Only what is stored. Another mapping, or a method of a subclass, may compute values that no template needs.
        return list(dict.values(value))
    return value if _is_a((list, tuple), value) else ()


def _is_validated(value: Any, request: HttpRequest) -> bool:
    """Return ``True`` for a form or a serializer that the view has read from the body and validated.

    The errors of others say nothing about this request. A search form reads the query string. A form that was left
    empty has errors only because its template asks for them.
    """
    if _is_a((BaseForm, BaseFormSet), value):
        data = value.data if value.is_bound else None
    else:  # perhaps a serializer of the REST framework
        data = getattr(value, "initial_data", None) if hasattr(type(value), "is_valid") else None
    # Both kinds set _errors when they are validated, and their errors property would validate them.
    return data is not None and data is not request.GET and getattr(value, "_errors", None) is not None


def _is_deleted(form: Any) -> bool:
    """Return ``True`` for a row of a formset that is to be deleted. Its errors do not keep the others from saving."""
    cleaned = getattr(form, "cleaned_data", None) if _is_a(BaseForm, form) and form.prefix else None
    return isinstance(cleaned, Mapping) and bool(cleaned.get(DELETION_FIELD_NAME))  # clean() may return anything.


def _is_a(kind: Any, value: Any) -> bool:
    """Do what isinstance() does, but do not evaluate a lazy object, which the template may never need."""
    return issubclass(type(value), kind)
