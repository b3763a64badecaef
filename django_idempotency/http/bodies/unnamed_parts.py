"""Compare the parts of a multipart form that have no name, if the request has its own ``multipart_parser_class``.

Django's parser drops them, so the fingerprint lacks them, but another parser may read them. A view can choose its
parser after the fingerprint is made, so their digest is a note of the response instead, and is checked at a replay.
The result of an operation has no such note: give each part of its request a name.
"""

import hashlib
from functools import partial
from typing import IO

from django.http import HttpRequest

from ...core.errors import KeyReused
from ...core.fingerprint import EventRules, FingerprintRules
from ...core.headers import UNNAMED_PARTS
from ...internals.django.texts import read_unnamed_parts
from ...keys import FORM_ERRORS
from .form_limits import LimitedParts
from .streams import peek


def note_unnamed_parts(request: HttpRequest, rules: FingerprintRules) -> list[tuple[str, str]]:
    """Return the note to record, unless the rules compare only certain fields or no body at all."""
    digest = None if rules.include or isinstance(rules, EventRules) else _find_digest(request)
    return [(UNNAMED_PARTS, digest)] if digest else []


def refuse_other_parts(request: HttpRequest, recorded: str) -> None:
    """:raises KeyReused: the first request had other parts without a name."""
    if _find_digest(request) not in (recorded, None):
        raise KeyReused


def _find_digest(request: HttpRequest) -> str | None:
    """Return None if the bytes are gone or are no form. The fingerprint then has what the view gets, or all bytes."""
    try:
        return peek(request, partial(_digest, request))
    except (*FORM_ERRORS, OSError, TypeError, ValueError):  # The parser may also have closed the stream.
        return None


def _digest(request: HttpRequest, file: IO[bytes]) -> str:
    file.seek(0)
    boundary = (request.content_params or {}).get("boundary", "").encode()
    digest = hashlib.sha256()
    for headers, chunks in read_unnamed_parts(LimitedParts(request, file.read), boundary):
        content = hashlib.sha256()
        for chunk in chunks:
            content.update(chunk)
        digest.update(f"{headers}{content.hexdigest()}".encode())
    return digest.hexdigest()
