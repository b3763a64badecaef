"""Read the body of a request for its fingerprint, and leave all of it to the view.

Authentication and permissions come first, and may have read the body too. Django has no public way to rewind the stream
of a request, so this module uses private names of the request. No other module writes to them.
"""

from __future__ import annotations

import hashlib
import io
import json
import re
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import date, time, timedelta
from decimal import Decimal
from functools import partial
from gzip import GzipFile
from math import inf
from tempfile import SpooledTemporaryFile
from typing import Any
from urllib.parse import parse_qsl
from uuid import UUID

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.files.uploadedfile import InMemoryUploadedFile, TemporaryUploadedFile, UploadedFile
from django.core.files.uploadhandler import FileUploadHandler
from django.core.handlers.asgi import ASGIRequest
from django.core.handlers.wsgi import LimitedStream
from django.db.models import Model
from django.http import HttpRequest, UnreadablePostError
from django.http.multipartparser import MultiPartParser, MultiPartParserError
from django.utils.datastructures import MultiValueDict
from django.utils.encoding import force_str
from django.utils.functional import Promise, cached_property

from ..core.contexts import contextmanager
from ..core.errors import MalformedBody, MalformedKey, without_arguments
from ..core.fingerprint import (
    FORM,
    MULTIPART,
    Body,
    EmptyBody,
    FileDigest,
    FormBody,
    JsonBody,
    MediaType,
    MultipartBody,
    OpaqueBody,
    digest_stream,
    looks_like_json,
)
from ..core.nesting import MAX_DEPTH, is_too_deep
from ..keys import FORM_ERRORS
from .arguments import as_text

_LARGEST_FORM = 1024 * 1024
"""The size of the largest form that is parsed here if no rule names a field. Of a larger one, the bytes are compared:
the view parses it too, and twice would take too long."""

_LARGEST_JSON = 256 * 1024
"""The same for JSON, whose numbers are compared exactly. That takes up to twenty times as long as the view's parser."""

_CHUNK = 64 * 1024

_MOST_BUFFERED = 4 * _CHUNK
"""After a connection was reset, a server such as gunicorn still returns the bytes in its buffer."""

_KEPT_UPLOADS = (InMemoryUploadedFile, TemporaryUploadedFile)
"""A file of another class may be in a remote storage, and be downloaded as soon as it is used."""

_BROKEN_OFF = "the connection ended before it was complete"

_CONTENT_HEADERS = (
    "HTTP_CONTENT_DISPOSITION",
    "HTTP_CONTENT_ENCODING",
    "HTTP_CONTENT_LANGUAGE",
    "HTTP_CONTENT_RANGE",
    "HTTP_HX_PROMPT",
    "HTTP_HX_SOURCE",
    "HTTP_HX_TRIGGER",
    "HTTP_HX_TRIGGER_NAME",
    "HTTP_SOAPACTION",
    "HTTP_UPLOAD_CONCAT",
    "HTTP_UPLOAD_LENGTH",
    "HTTP_UPLOAD_METADATA",
    "HTTP_UPLOAD_OFFSET",
    "HTTP_X_UP_VALIDATE",
)
"""These headers say what the bytes are, such as a part of a file, or which file will follow (tus.io). Or they belong to
the bytes, such as what somebody has clicked or entered (htmx.org), or that a form is only validated (unpoly.com). With
other values the body is another one."""


class _KeptBody(SpooledTemporaryFile[bytes]):
    """A small body in memory, or a larger one on disk. It is closed with this object, if nobody closes the request."""

    def __del__(self) -> None:
        self.close()


class _UnreadBody:
    """Takes the place of the server's stream. The first read replaces it by a file that has the whole body."""

    def __init__(self, request: HttpRequest, source: Any) -> None:
        self._request: Any = request
        self.source = source

    @cached_property  # Before Python 3.12, that of functools would let all uploads wait for one lock.
    def file(self) -> Any:
        """The whole body. It is read only once, even if a copy of the request goes on reading from this object."""
        # To Django, 0 means that all bodies go to disk. To Python, it means that none does.
        in_memory = settings.FILE_UPLOAD_MAX_MEMORY_SIZE or 1
        file = _KeptBody(max_size=in_memory, dir=settings.FILE_UPLOAD_TEMP_DIR)
        before, self._request._stream = self._request._stream, self.source  # noqa: SLF001
        was_started = getattr(self._request, "_read_started", False)
        try:
            self._copy_to(file)
        except BaseException:
            # The traceback would keep the file on the disk. On a full disk, close() raises but frees the space.
            with suppress(OSError):
                file.close()
            raise
        # Some views read this stream themselves. Without a Content-Length, Django has left all bytes in it.
        if file.tell() and "wsgi.input" in self._request.META:
            self._request.META["wsgi.input"] = file
        file.seek(0)
        # A view may have put a wrapper around this object, such as to unpack gzip. It goes on reading through that.
        self._request._stream = file if before is self else before  # noqa: SLF001
        # Code that reads the stream directly may put its bytes back. If they looked read, the view would get no data.
        self._request._read_started = was_started  # noqa: SLF001
        self._request.close = partial(_close_both, file, self._request.close)
        return file

    def _copy_to(self, file: _KeptBody) -> None:
        try:
            shutil.copyfileobj(self._request, file, _CHUNK)
            file.flush()  # The disk may have no room for the last bytes.
            # If the connection broke, some servers end the body without an error.
            if file.tell() < _find_least_length(self._request, self.source):
                raise UnreadablePostError("The connection ended before the body was complete.")  # noqa: TRY301
        except UnreadablePostError as error:
            if isinstance(self.source, LimitedStream):
                self.source.close()  # as request.body would, which has_broken_off relies on
            raise without_arguments(error) from error.__cause__
        except OSError as error:  # Django would take it for a broken connection, and blame the client.
            raise RuntimeError("The body could not be kept in a temporary file.") from without_arguments(error)

    def seekable(self) -> bool:
        return False  # From 6.1 on, Django asks before it reads.

    def read(self, *size: int | None) -> Any:
        return self.file.read(*size)

    def readline(self, *size: int | None) -> Any:
        return self.file.readline(*size)

    def close(self) -> None:
        """Leave the file open: only a copy of the request closes this object, and the original needs the file."""


def _close_both(file: Any, close_request: Callable[[], None]) -> None:
    file.close()
    close_request()


def keep_readable(request: HttpRequest) -> None:
    """Let the body be read more than once from now on. This reads nothing yet."""
    stream = getattr(request, "_stream", None)
    is_kept = stream is None or isinstance(stream, _UnreadBody) or _is_file(stream)
    if not is_kept and not _is_started(request):
        unread: Any = _UnreadBody(request, stream)
        request._stream = unread  # noqa: SLF001


def _is_started(request: HttpRequest) -> bool:
    """Return ``True`` if the body has been read, also directly from the stream or by a copy of the request."""
    kept = request.META.get("wsgi.input")
    is_moved = isinstance(kept, _KeptBody) and (kept.closed or kept.tell() > 0)
    return is_moved or getattr(request, "_read_started", False)


def stop_keeping(request: HttpRequest) -> None:
    """Give the stream of the server back if nothing has read it. A view without a claim may want only its beginning."""
    if isinstance(stream := getattr(request, "_stream", None), _UnreadBody):
        request._stream = stream.source  # noqa: SLF001


def _is_file(stream: Any) -> bool:
    """Return ``True`` if the stream can be rewound, ``False`` otherwise."""
    # Not by seekable(), which a GzipFile around the stream of the server claims too.
    return isinstance(stream, SpooledTemporaryFile | io.BytesIO | io.BufferedRandom)


def has_broken_off(request: HttpRequest) -> bool:
    """Return ``True`` if an earlier read of the whole body has failed, ``False`` otherwise.

    Django's protection against CSRF swallows that error, and the body looks empty or consumed afterwards.
    """
    stream = getattr(request, "_stream", None)
    # request.body closes the stream of the server even if it fails.
    return isinstance(stream, LimitedStream) and stream.closed and _is_short_so_far(request, stream)


def refuse_partial_form(request: Any) -> None:
    """:raises MalformedBody: Django has read a form, and has taken a part for the whole."""
    if getattr(request, "_body", None) is not None:
        # An unpacked form can be shorter than Content-Length.
        is_plain_form = request.content_type in (FORM, MULTIPART) and "HTTP_CONTENT_ENCODING" not in request.META
        is_partial = is_plain_form and _is_cut_off(request)
    else:
        is_partial = _is_parsed(request) and _ends_early(request, getattr(request, "_stream", None))
    if is_partial:
        raise MalformedBody(_BROKEN_OFF)


@contextmanager
def broken_body_refused() -> Iterator[None]:
    """:raises MalformedBody: the code inside has read a body of which a part is missing."""
    try:
        yield
    except UnreadablePostError as error:
        raise MalformedBody(_BROKEN_OFF) from error


@contextmanager
def lend_body(request: HttpRequest, seen: Any) -> Iterator[None]:
    """Let the code inside read the body. The view can read it as if nobody had.

    :param seen: the request that this code gets. That of the REST framework may have a stream of its own.
    :raises UnreadablePostError: the connection has broken during an earlier read.
    """
    if has_broken_off(request):
        raise UnreadablePostError(_BROKEN_OFF)
    keep_readable(request)
    is_parsed = _is_parsed(request)
    _rewind(request, is_parsed=is_parsed)  # A permission may have read the body before.
    yield
    _rewind(request, is_parsed=is_parsed)
    _rewind_own(request, seen)


@contextmanager
def keep_place(request: Any, seen: Any) -> Iterator[None]:
    """Restore the position in the body, and in each uploaded file, after this block.

    The view may go on where code in front of it has stopped, such as after the first line, or in a lazy parser of CSV.

    :param seen: the request that the view gets.
    """
    streams = () if _is_parsed(request) else (vars(each).get("_stream") for each in (request, seen))
    places = [(each, each.tell()) for each in streams if each and _is_file(each) and not each.closed and each.tell()]
    in_uploads = {upload: upload.tell() for upload in _find_uploads(request, seen)}
    yield
    for upload in _find_uploads(request, seen):  # The key may be the hash of a file.
        upload.seek(in_uploads.get(upload, 0))
    for stream, place in places:
        if not stream.closed:
            stream.seek(place)
        request._read_started = True  # noqa: SLF001 - Otherwise, request.body would silently be the rest.


def _find_uploads(*requests: Any) -> Iterator[Any]:
    """Yield the files that have been parsed from the body, and are still open."""
    for files in (vars(each).get("_files") for each in requests):
        # A form has a list for each name. The REST framework keeps a raw upload in a plain dictionary.
        for value in dict.values(files) if isinstance(files, dict) else ():
            uploads = value if isinstance(value, list) else [value]
            yield from (each for each in uploads if isinstance(each, _KEPT_UPLOADS) and each.seekable())


@contextmanager
def lend_request(request: HttpRequest, seen: Any) -> Iterator[None]:
    """Let the code inside read the request. The view gets it as if nobody had, even if that code fails.

    :param seen: the request of another framework around ``request``, or None. It remembers what it has parsed, and
        that nothing could be parsed.
    :raises ValueError: the code inside has raised another exception than MalformedKey, and no part of the body is lost.
    """
    keep_readable(request)
    unread = vars(request).get("_stream")
    # Iterators, because reports of errors would show a dictionary with all cookies and headers.
    before = [(each, iter(vars(each).copy().items())) for each in (request, seen) if each is not None]
    try:
        yield
    except MalformedKey:
        raise
    except Exception as error:
        if isinstance(unread, _UnreadBody) and vars(request)["_stream"] is unread.source:
            raise  # The body could not be kept. The view would take the rest for the whole.
        raise ValueError from error
    finally:
        # The first read has replaced the stream by a file with the whole body.
        kept = {name: value for name, value in vars(request).items() if name in ("_stream", "close")}
        for each, attributes in before:
            vars(each).clear()
            vars(each).update(attributes)
        vars(request).update(kept)
        if _is_file(kept.get("_stream")):
            kept["_stream"].seek(0)
        _rewind_own(request, seen)


def _rewind_own(request: HttpRequest, seen: Any) -> None:
    """Rewind the stream that the REST framework makes of ``request.body``. A parser may have closed it."""
    own = None if seen is request else getattr(seen, "_stream", None)
    if isinstance(own, io.BytesIO) and not own.closed:
        own.seek(0)


def _rewind(request: Any, *, is_parsed: bool) -> None:
    if _is_started(request) and _is_file(request._stream):  # noqa: SLF001
        if request._stream.closed:  # noqa: SLF001
            raise ImproperlyConfigured(
                "The request body was closed before it could be compared. Look for a parser that closes its stream, as "
                "xml.sax does, and let it parse io.BytesIO(stream.read()) instead."
            )
        request._stream.seek(0)  # noqa: SLF001
        # The REST framework must go on reading request.body, which a middleware may have replaced.
        request._read_started = is_parsed or hasattr(request, "_body")  # noqa: SLF001


def _is_parsed(request: Any) -> bool:
    """Return ``True`` if a form was parsed from the stream. If it looked unread, others would parse it again."""
    return getattr(request, "_read_started", False) and _is_multipart(request) and hasattr(request, "_post")


def read_body(request: HttpRequest, *, needs_fields: bool = False) -> Body:
    """Return the body for the fingerprint. The view can read it as if nobody had.

    :param needs_fields: parse a large body too, up to Django's limit.
    :raises MalformedBody: a part is missing, so different requests could look the same. Or it is nested too deep.
    :raises ImproperlyConfigured: something in front of the view has consumed the stream.
    """
    if getattr(request, "_body", None) is not None and _is_cut_off(request):
        raise MalformedBody(_BROKEN_OFF)
    if (raw := _find_raw(request)) is not None:
        return _read_file(request, io.BytesIO(raw), needs_fields=needs_fields)
    keep_readable(request)
    stream: Any = getattr(request, "_stream", io.BytesIO())
    sent = request.META.get("wsgi.input")
    if not isinstance(stream, _UnreadBody) and not _is_file(stream) and isinstance(sent, _KeptBody):
        # A permission may have read through a wrapper, which cannot be rewound. So the bytes behind it are compared.
        place, body = sent.tell(), _read_file(request, sent, needs_fields=needs_fields)
        sent.seek(place)
        return body
    is_parsed = _is_parsed(request)
    with broken_body_refused():
        file = stream.file if isinstance(stream, _UnreadBody) else stream
        # Django may have parsed the form before, as its protection against CSRF does. It takes a part for the whole.
        if _ends_early(request, file):
            raise MalformedBody(_BROKEN_OFF)
    if file is None or not _is_file(file):
        return _read_parsed_form(request)
    body = _read_file(request, file, needs_fields=needs_fields)
    request._read_started = is_parsed  # type: ignore[attr-defined]  # noqa: SLF001
    return body


def _find_raw(request: Any) -> bytes | None:
    """Return ``request.body`` if it has been read. A middleware may have replaced it, for example to decrypt it."""
    raw: Any = getattr(request, "_body", None)
    stream = getattr(request, "_stream", None)
    is_kept = _is_file(stream) and not isinstance(stream, io.BytesIO)  # A BytesIO is what request.body has left.
    has_stream = is_kept or not getattr(request, "_read_started", False)
    if not raw and _read_length(request) and has_stream:
        return None  # Some put nothing there if the body is too large. The REST framework still reads the stream.
    return raw.encode() if isinstance(raw, str) else raw


def _is_cut_off(request: Any) -> bool:
    """Return ``True`` if ``request.body`` has only a part of what the client wanted to send, ``False`` otherwise."""
    stream: Any = getattr(request, "_stream", None)
    length = _read_length(request) or 0
    # A middleware that has unpacked the body may have put its length there.
    if not isinstance(stream, io.BytesIO) or len(stream.getvalue()) >= length or len(request.body) == length:
        return False
    # A middleware may have replaced the stream too, and left the length. Most do so with JSON, which shows its end.
    if _is_json(request.content_type or ""):
        with suppress(ValueError, RecursionError):
            json.loads(request.body)
            return False
    return True


def _ends_early(request: HttpRequest, stream: Any) -> bool:
    """Return ``True`` if the stream ends before the body is complete, ``False`` otherwise. This may read on in it."""
    if isinstance(request, ASGIRequest) and type(stream) is SpooledTemporaryFile:  # Django has received all there is.
        return _measure(stream) < _find_least_length(request, stream)
    # Not to its end: an upload handler may have refused the rest, which can be huge.
    has_ended = _is_short_so_far(request, stream) and len(request.read(_MOST_BUFFERED)) < _MOST_BUFFERED
    return has_ended and _is_short_so_far(request, stream)


def _measure(file: Any) -> int:
    """Return the size of a file, and keep the position in it."""
    place = file.tell()
    file.seek(0, io.SEEK_END)
    size: int = file.tell()
    file.seek(place)
    return size


def _is_short_so_far(request: HttpRequest, stream: Any) -> bool:
    """Return ``True`` if the stream of the server has given less than a complete body, ``False`` otherwise."""
    return getattr(stream, "_pos", inf) < _find_least_length(request, stream)


def _find_least_length(request: HttpRequest, stream: Any) -> int:
    """Return how many bytes a complete body has at least. A middleware may have wrapped the stream of Django."""
    length = _read_length(request) or 0
    if isinstance(limit := getattr(stream, "limit", None), int) and limit <= length:
        return limit  # A larger one may be only the most that the project allows.
    # Unpacked or decrypted bodies can be shorter than Content-Length. If gzip or JSON is cut off, it fails to parse.
    is_packed = isinstance(stream, GzipFile) or "HTTP_CONTENT_ENCODING" in request.META
    return 0 if is_packed or _is_json(request.content_type or "") else length


def _read_length(request: HttpRequest) -> int | None:
    length = str(request.META.get("CONTENT_LENGTH") or "")  # A middleware may have put a number there.
    return int(length) if length.isdecimal() else None


def _is_json(content_type: str) -> bool:
    return content_type == "application/json" or content_type.endswith("+json")


def _read_file(request: HttpRequest, file: Any, *, needs_fields: bool) -> Body:
    file.seek(0)
    size = _measure(file)
    if not size and _has_unread_chunks(request):
        # Django would read an empty body, so all such requests would look the same.
        raise MalformedBody("it was sent in chunks, of which this server reads nothing; send a Content-Length")
    body: Body | None = None
    media_type = _read_media_type(request)
    if _is_multipart(request):
        body = _parse_multipart(request, file, size, media_type) if size else None
        if body is None and _has_form(request):
            # Code in front has replaced the bytes, or has added fields. The view may read either, so both are compared.
            form = _read_parsed_form(request)
            body = replace(form, media_type=(*form.media_type, ("Content-Digest", digest_stream(file))))
    elif size and "charset" not in dict(media_type):  # the parsers here assume UTF-8
        body = _read_document(request, file, media_type, needs_fields=needs_fields)
    if body is None and not size:
        # Django decodes the query string with the charset of the body, even if there is no body.
        return EmptyBody(tuple(pair for pair in media_type if pair[0] in ("charset", *_CONTENT_HEADERS)))
    file.seek(0)
    return body or OpaqueBody(digest_stream(file), media_type)


def _has_unread_chunks(request: HttpRequest) -> bool:
    is_chunked = "chunked" in request.META.get("HTTP_TRANSFER_ENCODING", "").lower()
    # nginx passes Transfer-Encoding on to uWSGI, although it has read the chunks and sends their length.
    return is_chunked and "wsgi.input" in request.META and _read_length(request) is None


def _read_document(request: HttpRequest, file: Any, media_type: MediaType, *, needs_fields: bool) -> Body | None:
    """Return JSON or a URL-encoded form, unless it is too large to be parsed."""
    content_type, size = request.content_type or "", _measure(file)
    if _is_json(content_type):
        _refuse_deep_json(file)
    elif content_type != FORM:
        return None
    is_large = size > (_LARGEST_JSON if _is_json(content_type) else _LARGEST_FORM)
    limit = settings.DATA_UPLOAD_MAX_MEMORY_SIZE
    if is_large and not (needs_fields and (limit is None or size <= limit)):
        return None
    body = _parse_document(content_type, file.read(), media_type)
    return replace(body, unparsed=OpaqueBody(digest_stream(file), media_type)) if body and is_large else body


def _refuse_deep_json(file: Any) -> None:
    """:raises MalformedBody: the parser of the view would fail with a 500, which invites retries."""
    is_plain = re.match(rb"\s*[\[{][\s -~]", file.read(_CHUNK))  # not packed, encrypted or in UTF-16
    file.seek(0)
    is_refused = is_plain and is_too_deep(iter(partial(file.read, _CHUNK), b""))
    file.seek(0)
    if is_refused:
        raise MalformedBody(f"its JSON is nested more than {MAX_DEPTH} levels deep; send a flatter document")


@contextmanager
def deep_body_refused(request: HttpRequest) -> Iterator[None]:
    """:raises MalformedBody: the code inside has failed to parse a body that is nested too deep."""
    try:
        yield
    except RecursionError:
        read_body(request)
        raise


def _parse_document(content_type: str, raw: bytes, media_type: MediaType) -> JsonBody | FormBody | None:
    """Return a JSON document or a URL-encoded form. None if only its bytes can be compared."""
    if _is_json(content_type):
        return JsonBody(raw, media_type)
    # Django decodes unescaped bytes differently than the same bytes escaped. With white space, it may be any text.
    if re.search(rb"[^!-~]", raw) or looks_like_json(raw):
        return None
    try:
        # Latin-1 keeps each byte. UTF-8 would replace invalid bytes, and different forms would look the same.
        limit = settings.DATA_UPLOAD_MAX_NUMBER_FIELDS
        fields = parse_qsl(raw.decode(), keep_blank_values=True, encoding="latin-1", max_num_fields=limit)
    except ValueError:
        return None
    return FormBody(tuple(fields), media_type)


def _parse_multipart(request: HttpRequest, stream: Any, size: int, media_type: MediaType) -> Body | None:
    """Return the fields and the digests of the files. None if no part can be read, so that the bytes are compared."""
    hashing = _HashingUploadHandler(request)
    limited: Any = _LimitedParts(request, stream)
    try:
        # Latin-1 for the same reason as in _parse_document.
        fields, _ = _MultiPartParser(request.META, limited, [hashing], "latin-1").parse()
    except (*FORM_ERRORS, TypeError):  # Python raises that for a parameter in parts that do not fit together.
        return None
    if not fields and not hashing.files and not _is_only_boundary(request, stream, size):
        return None
    return MultipartBody(_pairs(fields), tuple(hashing.files), media_type)


class _LimitedParts:
    """Ends a form that has more parts than Django takes. Django does not count those without a name."""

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


class _MultiPartParser(MultiPartParser):
    def sanitize_file_name(self, file_name: str) -> str:
        """Return the name as it was sent. Django would remove bytes that are not printable in Latin-1."""
        return file_name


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
        media_type = _normalize_media_type(self.content_type, self.content_type_extra)
        self.files.append(FileDigest(self.field_name, self.file_name or "", media_type, self._sha256.hexdigest()))


def _read_parsed_form(request: HttpRequest) -> MultipartBody:
    """Return a form whose stream is consumed, from ``request.POST`` and ``request.FILES``.

    Django's protection against CSRF reads each form before a plain view does.

    :raises MalformedBody: the request has a body, and Django has read no part of it.
    """
    if not _is_multipart(request) or not hasattr(request, "_post"):
        raise ImproperlyConfigured(
            "The request body was consumed before it could be compared. Look for a middleware or a decorator that "
            "calls request.read(), and let it use request.body instead."
        )
    # request.POST is in no variable, because the report of an error would show it with its passwords.
    files, length = request.FILES, _read_length(request)
    # Django silently drops parts that it cannot read. If the stream was consumed before, it drops all of them.
    if not request.POST and not files and not (length is not None and _is_empty_form(request, length)):
        raise MalformedBody("no part of its form can be read, or something in front of the view has read them before")
    # django-s3file adds the files whose paths are in the fields. They were not sent, and would have to be downloaded.
    named = {name for name, value in _pairs(request.POST) if value}  # An empty file input is a field too.
    sent = ((name, file) for name, file in _pairs(files) if isinstance(file, UploadedFile) or name not in named)
    uploads = tuple(_digest_upload(name, file) for name, file in sent)
    texts = tuple((name, _write_field(value)) for name, value in _pairs(request.POST))
    return MultipartBody(texts, uploads, _read_media_type(request))


def _write_field(value: Any) -> str:
    """Return the text of a field. Code in front of the view may have put an object there, such as the tenant."""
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


def _digest_upload(name: str, upload: Any) -> FileDigest:
    sha256 = None
    with suppress(AttributeError, ValueError):
        sha256 = digest_stream(upload)
    if sha256 is None or (upload.size and sha256 == hashlib.sha256().hexdigest()):
        raise ImproperlyConfigured(
            f"The file in {name!r} cannot be read from its start, so it cannot be compared with that of a retry. Look "
            "for an upload handler that keeps no file, or for a middleware or a decorator that closes the file."
        )
    # A middleware may have added a plain File, such as a picture that it has converted.
    media_type = _normalize_media_type(
        *(getattr(upload, each, None) for each in ("content_type", "content_type_extra"))
    )
    return FileDigest(name, upload.name or "", media_type, sha256)


def _is_multipart(request: HttpRequest) -> bool:
    return request.content_type == MULTIPART


def _has_form(request: HttpRequest) -> bool:
    """Return ``True`` if fields or files have been parsed already, ``False`` otherwise."""
    parsed = (vars(request).get(name) for name in ("_post", "_files"))
    # The REST framework keeps a raw upload in a plain dictionary.
    return any(each and isinstance(each, MultiValueDict) for each in parsed)


def _is_empty_form(request: HttpRequest, size: int) -> bool:
    """Return ``True`` if the body has no room for more than the closing boundary, ``False`` otherwise."""
    return size <= len((request.content_params or {}).get("boundary", "")) + len("\r\n----\r\n")


def _is_only_boundary(request: HttpRequest, file: Any, size: int) -> bool:
    """Return ``True`` for the bytes of an empty form, ``False`` for any others, however few they are."""
    file.seek(0)
    return _is_empty_form(request, size) and file.read().strip() == _boundary_of(request) + b"--"


def _boundary_of(request: HttpRequest) -> bytes:
    return f"--{(request.content_params or {}).get('boundary', '')}".encode(errors="replace")


def _pairs(fields: Any) -> tuple[tuple[str, Any], ...]:
    return tuple((name, value) for name, values in fields.lists() for value in values)


def _read_media_type(request: HttpRequest) -> MediaType:
    headers = tuple((name, request.META[name]) for name in _CONTENT_HEADERS if name in request.META)
    return (*_normalize_media_type(request.content_type, request.content_params), *headers)


def _normalize_media_type(name: str | None, parameters: Mapping[str, str | bytes] | None) -> MediaType:
    """Return a media type without what a retry may change: the boundary, and a charset that is the default."""
    # The parameters of a request are text, and those of a file are bytes.
    given = sorted((key, force_str(value, "latin-1")) for key, value in (parameters or {}).items() if key != "boundary")
    defaults = {("charset", "utf-8"), ("charset", "utf8")}  # Many clients write the second one.
    return (("", (name or "").lower()), *(pair for pair in given if (pair[0], pair[1].lower()) not in defaults))
