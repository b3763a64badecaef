"""Apply Django's size limits to a query string or a form, because the package reads these before Django checks them."""

import re
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any

from django.conf import settings
from django.core.exceptions import RequestDataTooBig, TooManyFieldsSent, TooManyFilesSent
from django.http import HttpRequest
from django.http.multipartparser import MultiPartParser, MultiPartParserError

from ...core.fingerprint import FORM, MULTIPART
from ...keys import SkippingHandler

FORM_TOO_LARGE = (RequestDataTooBig, TooManyFieldsSent, TooManyFilesSent)

_CHUNK = 64 * 1024
_REFUSED = "_idempotency_refused_query"

# curl sends any file with the content type of a form by default, and the view may stream that file. A real form has
# only printable ASCII without spaces, and does not begin like JSON.
_BEGINNING_OF_FORM = re.compile(rb"(?![\[{])[!-~]+")


def refuse_large_query(request: HttpRequest) -> None:
    """Refuse too many fields only once, because a retry that has a record is read a second time, and must pass."""
    limit = settings.DATA_UPLOAD_MAX_NUMBER_FIELDS
    if limit is None or request.META.get("QUERY_STRING", "").count("&") < limit or _REFUSED in vars(request):
        return
    vars(request)[_REFUSED] = True
    raise TooManyFieldsSent("The number of GET/POST parameters exceeded settings.DATA_UPLOAD_MAX_NUMBER_FIELDS.")


def refuse_large_form(request: HttpRequest, length: int, read: Callable[[int], bytes]) -> None:
    """Read as much of a body as it takes to see whether Django would refuse it, and raise Django's error if so."""
    limit = settings.DATA_UPLOAD_MAX_MEMORY_SIZE
    if limit is None or length <= limit or "HTTP_CONTENT_ENCODING" in request.META:
        return
    if request.content_type == FORM and _BEGINNING_OF_FORM.fullmatch(read(_CHUNK)):
        raise RequestDataTooBig("Request body exceeded settings.DATA_UPLOAD_MAX_MEMORY_SIZE.")
    if request.content_type == MULTIPART and not has_own_parser(request):  # Another parser may have other limits.
        # Allow twice as many parts, so that Django's own error for too many fields or files is raised first.
        parts: Any = LimitedParts(request, read, times=2)
        # A parse error is left to the view. UTF-8 is used because the client's charset could take seconds to decode.
        with suppress(MultiPartParserError, LookupError, TypeError):
            MultiPartParser(request.META, parts, [SkippingHandler()], "utf-8").parse()


def has_own_parser(request: HttpRequest) -> bool:
    return request.content_type == MULTIPART and request.multipart_parser_class is not MultiPartParser


def boundary_of(request: HttpRequest) -> bytes:
    return f"--{(request.content_params or {}).get('boundary', '')}".encode(errors="replace")


class LimitedParts:
    """A stream that fails after too many parts, because Django's parser does not count files without a field name."""

    def __init__(self, request: HttpRequest, read: Callable[[int], bytes], *, times: int = 1) -> None:
        self._read = read
        self._boundary = boundary_of(request)
        limits = (settings.DATA_UPLOAD_MAX_NUMBER_FIELDS, settings.DATA_UPLOAD_MAX_NUMBER_FILES)
        self._left = inf if None in limits else times * sum(limits) + 1  # The last boundary begins no part.

    def read(self, size: int) -> bytes:
        if self._left < 0:
            raise MultiPartParserError("It has too many parts.")
        chunk = self._read(size)
        self._left -= chunk.count(self._boundary)
        return chunk
