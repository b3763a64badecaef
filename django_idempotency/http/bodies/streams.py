"""Let the body of a request be read more than once: by authentication, for the fingerprint, and by the view.

Django has no public way to rewind the stream, and ``request.body`` would keep each upload in memory. So
``request._stream`` goes through three stages: the server's stream, an ``_UnreadBody`` in its place, and after the first
read a file with a copy of the whole body. While ``request._read_started`` is set, Django refuses to read
``request.body`` from the stream, so rewinding resets that flag.

``view_request`` is the request that the project's code gets. If it is the REST framework's, it may have its own stream.
"""

import io
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from tempfile import SpooledTemporaryFile
from typing import IO, Any
from weakref import finalize

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.wsgi import LimitedStream
from django.http import HttpRequest, UnreadablePostError
from django.utils.functional import cached_property

from ...core.contexts import contextmanager
from ...core.errors import MalformedKey, without_arguments
from ...internals.django.requests import find_uploads, is_parsed_from_stream
from .form_limits import FORM_TOO_LARGE, refuse_large_form
from .lengths import BROKEN_OFF, ends_early, find_least_length, has_broken_off, is_cut_off, read_length

_CHUNK = 64 * 1024


_FILES = (io.BytesIO, SpooledTemporaryFile, io.BufferedRandom)
"""The streams that can be rewound. A GzipFile around the stream of the server claims to be seekable too."""


class _SmallBody(io.BytesIO):
    """The copy of a small body. Its class tells it from the plain BytesIO that ``request.body`` makes the stream."""


class _LargeBody(SpooledTemporaryFile[bytes]):
    """The copy of a body that may go to disk. It is closed with this object, if nobody closes the request."""

    def rollover(self) -> None:
        super().rollover()
        # A request is part of a reference cycle, so the garbage collector could free the file first, and warn of it.
        finalize(self, self._file.close)

    def __del__(self) -> None:
        self.close()


_KEPT = (_SmallBody, _LargeBody)


class _UnreadBody:
    """Takes the place of the server's stream. The first read replaces it by a file that has the whole body."""

    def __init__(self, request: HttpRequest, source: Any) -> None:
        self._request: Any = request
        self.source = source
        self.beginning: Any = None
        """The bytes that were copied before a form was refused as too large. A second read continues after them."""

    @cached_property
    def file(self) -> IO[bytes]:
        """The whole body. It is read only once, even if a copy of the request goes on reading from this object."""
        file = self._open_file() if self.beginning is None else self.beginning
        before = self._request._stream
        self._request._stream = self.source  # _copy_to() calls request.read(), which must not come back to this object.
        was_started = getattr(self._request, "_read_started", False)
        try:
            self._copy_to(file)
        except FORM_TOO_LARGE as error:
            self.beginning = file
            self._request._stream, self._request._read_started = before, was_started
            self._request.close = partial(_close_both, file, self._request.close)
            raise without_arguments(error) from None
        except BaseException:
            # The traceback would keep the file on the disk. On a full disk, close() raises but frees the space.
            with suppress(OSError):
                file.close()
            raise
        # Some views read wsgi.input themselves. Without a Content-Length, the copy is empty, so they need the original.
        if file.tell() and "wsgi.input" in self._request.META:
            self._request.META["wsgi.input"] = file
        file.seek(0)
        # A view may have put a wrapper around this object, such as to unpack gzip. It goes on reading through that.
        self._request._stream = file if before is self else before
        # Code that reads _stream directly may put the bytes back. If this flag stayed set, the view would get no data.
        self._request._read_started = was_started
        self._request.close = partial(_close_both, file, self._request.close)
        return file

    def _open_file(self) -> IO[bytes]:
        # To Django, 0 means that all bodies go to disk. To Python, it means that none does.
        in_memory = settings.FILE_UPLOAD_MAX_MEMORY_SIZE or 1
        is_small = type(self.source) is LimitedStream and self.source.limit <= min(in_memory, _CHUNK)
        return _SmallBody() if is_small else _LargeBody(max_size=in_memory, dir=settings.FILE_UPLOAD_TEMP_DIR)

    def _copy_chunk(self, file: IO[bytes], size: int) -> bytes:
        chunk: bytes = self._request.read(size)
        file.write(chunk)
        return chunk

    def _copy_to(self, file: IO[bytes]) -> None:
        try:
            if type(file) is _LargeBody and type(self.source) is LimitedStream and self.beginning is None:
                refuse_large_form(self._request, self.source.limit, partial(self._copy_chunk, file))
            shutil.copyfileobj(self._request, file, _CHUNK)
            file.flush()  # The disk may have no room for the last bytes.
            # If the connection broke, some servers end the body without an error.
            if file.tell() < find_least_length(self._request, self.source):
                raise UnreadablePostError("The connection ended before the body was complete.")  # noqa: TRY301
        except UnreadablePostError as error:
            if isinstance(self.source, LimitedStream):
                self.source.close()  # request.body closes the stream too, and has_broken_off() relies on that.
            raise without_arguments(error) from error.__cause__
        except OSError as error:  # Django would take it for a broken connection, and blame the client.
            raise RuntimeError("The body could not be kept in a temporary file.") from without_arguments(error)

    def seekable(self) -> bool:
        return False  # From 6.1 on, Django asks before it reads.

    def read(self, *size: int) -> bytes:
        return self.file.read(*size)

    def readline(self, *size: int) -> bytes:
        return self.file.readline(*size)

    def close(self) -> None:
        """Leave the file open: only a copy of the request closes this object, and the original needs the file."""


def _close_both(file: IO[bytes], close_request: Callable[[], None]) -> None:
    file.close()
    close_request()


def keep_readable(request: HttpRequest) -> None:
    """Let the body be read more than once from now on. This reads nothing yet."""
    stream = getattr(request, "_stream", None)
    is_kept = stream is None or isinstance(stream, (_UnreadBody, *_FILES))
    if not is_kept and not _is_started(request):
        unread: Any = _UnreadBody(request, stream)
        request._stream = unread


def _is_started(request: HttpRequest) -> bool:
    """Return ``True`` if the body has been read, also directly from the stream or by a copy of the request."""
    kept = request.META.get("wsgi.input")
    is_moved = isinstance(kept, _KEPT) and (kept.closed or kept.tell() > 0)
    return is_moved or getattr(request, "_read_started", False)


def stop_buffering(request: HttpRequest) -> None:
    """Put the server's stream back if it is unread, so that reading a few bytes does not copy the whole body."""
    stream = getattr(request, "_stream", None)
    if isinstance(stream, _UnreadBody) and stream.beginning is None:
        request._stream = stream.source


def peek[T](request: HttpRequest, read: Callable[[IO[bytes]], T]) -> T | None:
    """Return ``read(file)`` for a file with the whole body, which stays readable. Return None if the body is consumed.

    :raises UnreadablePostError: a part of the body is missing.
    """
    if getattr(request, "_body", None) is not None:
        if is_cut_off(request):
            raise UnreadablePostError(BROKEN_OFF)
        if not _has_stand_in(request):  # A middleware may have replaced the body, for example to decrypt it.
            return read(io.BytesIO(request._body.encode() if isinstance(request._body, str) else request._body))
    keep_readable(request)
    stream: Any = getattr(request, "_stream", io.BytesIO())
    is_parsed = is_parsed_from_stream(request)
    if isinstance(stream, _UnreadBody):
        stream = stream.file  # Nobody has read the body yet. This reads it into a file.
    elif not isinstance(stream, _FILES) and isinstance(request.META.get("wsgi.input"), _KEPT):
        return _peek_behind_wrapper(request.META["wsgi.input"], read)
    elif ends_early(request, stream):  # Django may have parsed the form, as its protection against CSRF does.
        raise UnreadablePostError(BROKEN_OFF)
    elif not isinstance(stream, _FILES):  # The server's stream was read before the body could be kept.
        return None
    found = read(stream)
    stream.seek(0)
    request._read_started = is_parsed  # type: ignore[attr-defined]
    return found


def _peek_behind_wrapper[T](kept: IO[bytes], read: Callable[[IO[bytes]], T]) -> T:
    """Call ``read`` with the copy of the body, and leave the position in it as it is.

    A permission may have read it through a wrapper, such as a GzipFile, which cannot be rewound.
    """
    place = kept.tell()
    found = read(kept)
    kept.seek(place)
    return found


def _has_stand_in(request: HttpRequest) -> bool:
    """Return whether a middleware has set ``request.body`` to ``b""``, although the stream still has the body."""
    stream = getattr(request, "_stream", None)
    is_kept = isinstance(stream, _SmallBody | SpooledTemporaryFile | io.BufferedRandom)
    if request._body or not read_length(request):
        return False
    return is_kept or not getattr(request, "_read_started", False)


def call_and_rewind[T](request: HttpRequest, view_request: object, function: Callable[..., T], *args: Any) -> T:
    """Call code of the project, which may read the body. The view can read it as if nobody had.

    :raises UnreadablePostError: the connection has broken during an earlier read.
    """
    is_parsed = False
    if not isinstance(vars(request).get("_stream"), _UnreadBody):  # A permission may have read the body before.
        if has_broken_off(request):
            raise UnreadablePostError(BROKEN_OFF)
        keep_readable(request)
        is_parsed = is_parsed_from_stream(request)
        _rewind(request, is_parsed=is_parsed)
    found = function(*args)
    if not isinstance(vars(request).get("_stream"), _UnreadBody):
        _rewind(request, is_parsed=is_parsed)
        _rewind_own(request, view_request)
    return found


@contextmanager
def preserve_request(request: HttpRequest, view_request: object) -> Iterator[None]:
    """Let the code inside read the request. The view gets it as if nobody had, even if that code fails.

    :param view_request: another framework's wrapper around ``request``, or None. It is restored too, because it caches
        its parsed data, which is empty after a parse error.
    :raises ValueError: this replaces any exception of the code inside, unless it is MalformedKey or the body is lost.
    """
    keep_readable(request)
    unread = vars(request).get("_stream")
    # Saved as iterators: an error report shows local variables, and a dictionary would reveal cookies and headers.
    before = [(each, iter(vars(each).copy().items())) for each in (request, view_request) if each is not None]
    try:
        yield
    except MalformedKey:
        raise
    except Exception as error:
        if isinstance(unread, _UnreadBody) and vars(request)["_stream"] is unread.source:
            raise  # Copying the body has failed halfway, so the view would take the unread rest for the whole body.
        raise ValueError from error
    finally:
        # The first read has replaced the stream by a file with the whole body.
        kept = {name: value for name, value in vars(request).items() if name in ("_stream", "close")}
        for each, attributes in before:
            vars(each).clear()
            vars(each).update(attributes)
        vars(request).update(kept)
        if isinstance(kept.get("_stream"), _FILES):
            kept["_stream"].seek(0)
        _rewind_own(request, view_request)


def _rewind(request: HttpRequest, *, is_parsed: bool) -> None:
    if isinstance(getattr(request, "_stream", None), _FILES) and _is_started(request):
        if request._stream.closed:
            raise ImproperlyConfigured(
                "The request body was closed before it could be compared. Look for a parser that closes its stream, as "
                "xml.sax does, and let it parse io.BytesIO(stream.read()) instead."
            )
        request._stream.seek(0)
        # The REST framework reads request.body, which a middleware may have replaced, only while this flag is set.
        request._read_started = is_parsed or hasattr(request, "_body")  # type: ignore[attr-defined]


def _rewind_own(request: HttpRequest, view_request: object) -> None:
    """Rewind the stream that the REST framework makes of ``request.body``. A parser may have closed it."""
    own = None if view_request is request else getattr(view_request, "_stream", None)
    if isinstance(own, io.BytesIO) and not own.closed:
        own.seek(0)


class Bookmark:
    """The position in the body, and in each uploaded file.

    The view may go on where earlier code has stopped, such as after the first line, or in a lazy parser of CSV.
    """

    def __init__(self, request: HttpRequest, view_request: object) -> None:
        self._request, self._view_request = request, view_request
        self._in_uploads: dict[Any, int] = {}
        self._in_streams: list[tuple[Any, int]] = []
        if isinstance(vars(request).get("_stream"), _UnreadBody):
            return
        self._in_uploads = {upload: upload.tell() for upload in find_uploads(request, view_request)}
        for stream in (vars(request).get("_stream"), vars(view_request).get("_stream")):
            if not isinstance(stream, _FILES) or stream.closed:
                continue
            if stream.tell() and not is_parsed_from_stream(request):
                self._in_streams.append((stream, stream.tell()))

    def restore(self) -> None:
        for upload in find_uploads(self._request, self._view_request):  # A key function may have hashed a file.
            upload.seek(self._in_uploads.get(upload, 0))
        for stream, place in self._in_streams:
            if not stream.closed:
                stream.seek(place)
            # The stream is partly read, so request.body must raise as usual.
            self._request._read_started = True  # type: ignore[attr-defined]
