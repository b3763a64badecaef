"""Detect a truncated body. If the connection breaks, some servers end the body early, and raise no error.

Django then treats the body as complete. Only the request's stream knows how many bytes have arrived.
"""

import io
import json
from contextlib import suppress
from gzip import GzipFile
from math import inf
from tempfile import SpooledTemporaryFile
from typing import IO, Any

from django.core.handlers.wsgi import LimitedStream
from django.http import HttpRequest
lazy from django.core.handlers.asgi import ASGIRequest

from ...core.errors import MalformedBody
from ...core.fingerprint import FORM, MULTIPART, is_json
from ...internals.django.requests import is_parsed_from_stream

BROKEN_OFF = "the connection ended before it was complete"

_MOST_BUFFERED = 256 * 1024
"""How far to read in search of a body's end. After a reset, a server such as gunicorn still returns buffered bytes."""


def has_broken_off(request: HttpRequest) -> bool:
    """Return whether an earlier read of the whole body has failed.

    Django's protection against CSRF swallows that error, and the body looks empty or consumed afterwards.
    """
    stream = getattr(request, "_stream", None)
    # request.body closes the stream of the server even if it fails.
    return isinstance(stream, LimitedStream) and stream.closed and _is_short_so_far(request, stream)


def refuse_partial_form(request: HttpRequest) -> None:
    """:raises MalformedBody: Django has already read a form without noticing that it was truncated."""
    if getattr(request, "_body", None) is not None:
        # A form that a middleware has decompressed can be shorter than Content-Length.
        is_plain_form = request.content_type in (FORM, MULTIPART) and "HTTP_CONTENT_ENCODING" not in request.META
        is_partial = is_plain_form and is_cut_off(request)
    else:
        is_partial = is_parsed_from_stream(request) and ends_early(request, getattr(request, "_stream", None))
    if is_partial:
        raise MalformedBody(BROKEN_OFF)


def is_cut_off(request: HttpRequest) -> bool:
    """Return whether ``request.body`` has only a part of what the client wanted to send."""
    stream: Any = getattr(request, "_stream", None)
    length = read_length(request) or 0
    # A middleware that has decompressed request.body may have set Content-Length to the new length.
    if not isinstance(stream, io.BytesIO) or len(stream.getvalue()) >= length or len(request.body) == length:
        return False
    # A middleware may also replace the stream but not Content-Length, usually for JSON. JSON that parses is complete.
    if is_json(request.content_type or ""):
        with suppress(ValueError, RecursionError):
            json.loads(request.body)
            return False
    return True


def ends_early(request: HttpRequest, stream: object) -> bool:
    """Return whether the stream ends before the body is complete. This may consume more of the stream."""
    if isinstance(request, ASGIRequest) and type(stream) is SpooledTemporaryFile:  # Django has received all there is.
        return measure(stream) < find_least_length(request, stream)
    # Do not read the stream to its end, because an upload handler may have refused the rest, which can be huge.
    has_ended = _is_short_so_far(request, stream) and len(request.read(_MOST_BUFFERED)) < _MOST_BUFFERED
    return has_ended and _is_short_so_far(request, stream)


def measure(file: IO[bytes]) -> int:
    place = file.tell()
    file.seek(0, io.SEEK_END)
    size = file.tell()
    file.seek(place)
    return size


def _is_short_so_far(request: HttpRequest, stream: object) -> bool:
    """Return whether the stream of the server has given less than a complete body."""
    return getattr(stream, "_pos", inf) < find_least_length(request, stream)


def find_least_length(request: HttpRequest, stream: object) -> int:
    """Return how many bytes a complete body has at least. A middleware may have wrapped the stream of Django."""
    length = read_length(request) or 0
    limit = getattr(stream, "limit", None)
    if isinstance(limit, int) and limit <= length:
        return limit  # A limit above Content-Length may be just a cap that a middleware puts on all bodies.
    # Unpacked or decrypted bodies can be shorter than Content-Length. If gzip or JSON is cut off, it fails to parse.
    is_packed = isinstance(stream, GzipFile) or "HTTP_CONTENT_ENCODING" in request.META
    if is_packed or is_json(request.content_type or ""):
        return 0
    return length


def read_length(request: HttpRequest) -> int | None:
    length = str(request.META.get("CONTENT_LENGTH") or "")  # A middleware may have put a number there.
    return int(length) if length.isdecimal() else None
