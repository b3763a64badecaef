"""Read a multipart form: its fields, and the digests of its files."""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from dataclasses import replace
from datetime import date, time, timedelta
from decimal import Decimal
from math import inf
from typing import Any
from uuid import UUID

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.files.uploadedfile import UploadedFile
from django.core.files.uploadhandler import FileUploadHandler
from django.db.models import Model
from django.http import HttpRequest
from django.http.multipartparser import MultiPartParserError
from django.utils.functional import Promise

from ...core.errors import MalformedBody
from ...core.fingerprint import (
    MULTIPART,
    Body,
    FileDigest,
    MediaType,
    MultipartBody,
    digest_stream,
)
from ...internals.django.lengths import read_length
from ...internals.django.requests import has_form, parsed_form
from ...internals.django.texts import VerbatimParser
from ...keys import FORM_ERRORS
from ..arguments import as_text
from .media_types import normalize_media_type, read_media_type


def read_multipart(request: HttpRequest, file: Any, size: int, media_type: MediaType) -> Body | None:
    """Return the form in a file. None if no part can be read, so that the bytes are compared."""
    body = _parse_multipart(request, file, size, media_type) if size else None
    if body is None and has_form(request):
        # A middleware has replaced the bytes, or has added fields. The view may read either, so both are compared.
        form = read_parsed_form(request)
        return replace(form, media_type=(*form.media_type, ("Content-Digest", digest_stream(file))))
    return body


def _parse_multipart(request: HttpRequest, stream: Any, size: int, media_type: MediaType) -> Body | None:
    hashing = _HashingUploadHandler(request)
    limited: Any = _LimitedParts(request, stream)
    try:
        # Latin-1 keeps each byte, so different forms cannot look the same.
        fields, _ = VerbatimParser(request.META, limited, [hashing], "latin-1").parse()
    except (*FORM_ERRORS, TypeError):  # TypeError comes from a header parameter with inconsistent continuations.
        return None
    if not fields and not hashing.files and not _is_only_boundary(request, stream, size):
        return None
    return MultipartBody(_pairs(fields), tuple(hashing.files), media_type)


class _LimitedParts:
    """Stops parsing a form with more parts than Django allows. Django itself does not count unnamed parts."""

    def __init__(self, request: HttpRequest, stream: Any) -> None:
        self._stream = stream
        self._boundary = _boundary_of(request)
        limits = (settings.DATA_UPLOAD_MAX_NUMBER_FIELDS, settings.DATA_UPLOAD_MAX_NUMBER_FILES)
        self._left = inf if None in limits else sum(limits) + 1  # The last boundary begins no part.

    def read(self, size: int) -> bytes:
        chunk: bytes = self._stream.read(size)
        self._left -= chunk.count(self._boundary)
        if self._left < 0:
            raise MultiPartParserError("It has too many parts.")
        return chunk


class _HashingUploadHandler(FileUploadHandler):
    """Keeps the digests of the files, and not the files themselves."""

    def __init__(self, request: HttpRequest) -> None:
        super().__init__(request)
        self.files: list[FileDigest] = []

    def new_file(self, *args: Any, **kwargs: Any) -> None:
        super().new_file(*args, **kwargs)
        self._sha256 = hashlib.sha256()

    def receive_data_chunk(self, raw_data: bytes, start: int) -> None:  # noqa: ARG002 - Django's
        self._sha256.update(raw_data)

    def file_complete(self, file_size: int) -> None:  # noqa: ARG002
        media_type = normalize_media_type(self.content_type, self.content_type_extra)
        self.files.append(FileDigest(self.field_name, self.file_name or "", media_type, self._sha256.hexdigest()))


def read_parsed_form(request: HttpRequest) -> MultipartBody:
    """Return a form whose stream is consumed, from ``request.POST`` and ``request.FILES``.

    Django's protection against CSRF reads each form before a plain view does.

    :raises MalformedBody: the request has a body, and Django has read no part of it.
    """
    if request.content_type != MULTIPART or parsed_form(request) is None:
        raise ImproperlyConfigured(
            "The request body was consumed before it could be compared. Look for a middleware or a decorator that "
            "calls request.read(), and let it use request.body instead."
        )
    # Keep request.POST out of local variables, where an error report would show its passwords.
    files = request.FILES
    length = read_length(request)
    # Django silently drops parts that it cannot read. If the stream was consumed before, it drops all of them.
    if not request.POST and not files and not (length is not None and _is_empty_form(request, length)):
        raise MalformedBody("no part of its form can be read, or something in front of the view has read them before")
    # django-s3file adds the files whose paths are in the fields. They were not sent, and would have to be downloaded.
    named = {name for name, value in _pairs(request.POST) if value}  # An empty file input is a field too.
    sent = ((name, file) for name, file in _pairs(files) if isinstance(file, UploadedFile) or name not in named)
    uploads = tuple(_digest_upload(name, file) for name, file in sent)
    texts = tuple((name, _write_field(value)) for name, value in _pairs(request.POST))
    return MultipartBody(texts, uploads, read_media_type(request))


def _write_field(value: Any) -> str:
    """Return a field as text. A middleware may have put an object there, such as the tenant."""
    return str(value) if isinstance(value, str) else json.dumps(value, default=_identify)


def _identify(value: Any) -> str:
    """:raises ImproperlyConfigured: two such objects can have the same text, as files and unsaved rows do."""
    is_saved = isinstance(value, Model) and value.pk not in (None, "")
    if is_saved or isinstance(value, _HAVE_EXACT_TEXTS) or getattr(value, "is_anonymous", False):
        return as_text(value)
    raise ImproperlyConfigured(
        f"Code in front of the view has put a {type(value).__name__} into the form, which cannot be compared with that "
        "of a retry. Convert the field in the view instead."
    )


_HAVE_EXACT_TEXTS = (UUID, Decimal, date, time, timedelta, Promise)

_DIGEST_OF_NO_BYTES = hashlib.sha256().hexdigest()


def _digest_upload(name: str, upload: Any) -> FileDigest:
    sha256 = None
    with suppress(AttributeError, ValueError):
        sha256 = digest_stream(upload)
    if sha256 is None or (upload.size and sha256 == _DIGEST_OF_NO_BYTES):
        raise ImproperlyConfigured(
            f"The file in {name!r} cannot be read from its start, so it cannot be compared with that of a retry. Look "
            "for an upload handler that keeps no file, or for a middleware or a decorator that closes the file."
        )
    # A middleware may have added a plain File, such as a picture that it has converted.
    media_type = normalize_media_type(*(getattr(upload, each, None) for each in ("content_type", "content_type_extra")))
    return FileDigest(name, upload.name or "", media_type, sha256)


def _is_empty_form(request: HttpRequest, size: int) -> bool:
    """Return whether ``size`` bytes have room for no more than the closing boundary, which is all of an empty form."""
    return size <= len((request.content_params or {}).get("boundary", "")) + len("\r\n----\r\n")


def _is_only_boundary(request: HttpRequest, file: Any, size: int) -> bool:
    """Return ``True`` for the bytes of an empty form, ``False`` for any others, however few they are."""
    file.seek(0)
    return _is_empty_form(request, size) and file.read().strip() == _boundary_of(request) + b"--"


def _boundary_of(request: HttpRequest) -> bytes:
    return f"--{(request.content_params or {}).get('boundary', '')}".encode(errors="replace")


def _pairs(fields: Any) -> tuple[tuple[str, Any], ...]:
    return tuple((name, value) for name, values in fields.lists() for value in values)
