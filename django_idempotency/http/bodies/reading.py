"""Choose how a body is compared: as a document, as an upload, or by its bytes."""

from __future__ import annotations

import io
from typing import Any

from django.http import HttpRequest, UnreadablePostError

from ...core.errors import MalformedBody
from ...core.fingerprint import (
    MULTIPART,
    Body,
    EmptyBody,
    OpaqueBody,
    digest_stream,
)
from ...internals.django.lengths import BROKEN_OFF, read_length
from ...internals.django.streams import peek
from .documents import read_document
from .media_types import CONTENT_HEADERS, read_media_type


def read_body(request: HttpRequest, *, needs_fields: bool = False) -> Body:
    """Return the body for the fingerprint, without consuming it.

    :param needs_fields: parse a body of any size, if the project has turned Django's limit off.
    :raises MalformedBody: a part is missing, so different requests could look the same. Or it is nested too deep.
    :raises ImproperlyConfigured: a middleware or a decorator has consumed the stream.
    """
    try:
        body = peek(request, lambda file: _read_file(request, file, needs_fields=needs_fields))
    except UnreadablePostError as error:
        raise MalformedBody(BROKEN_OFF) from error
    if body is None:  # The stream is consumed, usually because the CSRF check has parsed a multipart form.
        from .uploads import read_parsed_form

        return read_parsed_form(request)
    return body


def _read_file(request: HttpRequest, file: Any, *, needs_fields: bool) -> Body:
    size = file.seek(0, io.SEEK_END)
    file.seek(0)
    if not size and _has_unread_chunks(request):
        # Django would read an empty body, so all such requests would look the same.
        raise MalformedBody("it was sent in chunks, of which this server reads nothing; send a Content-Length")
    body: Body | None = None
    media_type = read_media_type(request)
    if request.content_type == MULTIPART:
        from .uploads import read_multipart

        body = read_multipart(request, file, size, media_type)
    elif size and "charset" not in dict(media_type):  # the parsers here assume UTF-8
        body = read_document(request.content_type or "", file, size, media_type, needs_fields=needs_fields)
    if body is None and not size:
        # Django decodes the query string with the charset of the body, even if there is no body.
        return EmptyBody(tuple(pair for pair in media_type if pair[0] in ("charset", *CONTENT_HEADERS)))
    return body or OpaqueBody(digest_stream(file), media_type)


def _has_unread_chunks(request: HttpRequest) -> bool:
    is_chunked = "chunked" in request.META.get("HTTP_TRANSFER_ENCODING", "").lower()
    # nginx passes Transfer-Encoding on to uWSGI, although it has read the chunks and sends their length.
    if not is_chunked or "wsgi.input" not in request.META or read_length(request) is not None:
        return False
    if not request.META.get("wsgi.input_terminated"):  # Only such a server, as gunicorn, says where the chunks end.
        return True
    try:
        return bool(request.META["wsgi.input"].read(1))
    except OSError as error:
        raise UnreadablePostError(BROKEN_OFF) from error
