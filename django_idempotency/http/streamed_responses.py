"""Record a streamed response. Up to ``max_response_bytes`` are read before the commit, and any rest after it.

What is read before the commit is kept in memory, and the remaining rows of an ``iterator()`` wait in a temporary file.
If the process dies just after the commit, the rest of the generator never runs.

A generator that is suspended inside an ``atomic()`` block would keep the claim from committing. It is read on until it
has left that block, and those chunks wait in a temporary file too.
"""

from collections.abc import Iterator
from functools import partial
from itertools import chain
from tempfile import TemporaryFile
from time import monotonic
from typing import cast

from django.conf import settings
from django.http import HttpResponseBase, StreamingHttpResponse

from ..claims.base import Claim
from ..core.states import RecordedResponse
from ..internals.django.responses import closers_of
from ..notices import warn_once
from .plan import Plan
from .responses import has_events, stays_unread

_SLOW = 2.0  # seconds

_MOST_IN_BLOCK = 1024**3
"""Bytes. An endless stream must not fill the disk. Beyond this, its block stays open, and the request gets 500."""

_WAY_OUT = "With max_response_bytes=0, only its first chunk is read in advance, and a retry gets 410."
_HELD_BACK = f"%s streams its response. With a key, nothing is sent until the stream is recorded. {_WAY_OUT}"
_FAILED = f"The stream of %s has failed while it was recorded for its key, so the view is rolled back. {_WAY_OUT}"
_INTERRUPTED = f"The stream of %s has failed while it was recorded for its key, so none of it is sent. {_WAY_OUT}"


def capture_stream(plan: Plan, response: HttpResponseBase, claim: Claim) -> RecordedResponse:
    """Return what a retry will receive, and warn if recording the stream delays it or fails."""
    stream = cast("StreamingHttpResponse", response)
    if stays_unread(stream, plan.policy):
        return plan.capture(response, plan.policy)

    def warn(template: str) -> None:
        if plan.policy.max_response_bytes:  # If it is 0, the project has done what the warning advises.
            claim.after_end.append(partial(warn_once, plan.endpoint, template, plan.endpoint))

    began = monotonic()
    try:
        recorded = plan.capture(response, plan.policy)
        if claim.is_anything_open() and not has_events(response):  # A stream of events may never end.
            _read_to_end_of_block(stream, claim)
    except Exception:
        warn(_FAILED if claim.wraps_handler else _INTERRUPTED)
        raise
    if has_events(response) or monotonic() - began > _SLOW:
        warn(_HELD_BACK)
    if recorded.body is None:  # The rest is sent after the COMMIT, which would close a cursor that it reads from.
        claim.precautions.patches.save_remaining_rows()
    return recorded


def _read_to_end_of_block(response: StreamingHttpResponse, claim: Claim) -> None:
    chunks = cast("Iterator[bytes]", response.streaming_content)
    file = TemporaryFile(dir=settings.FILE_UPLOAD_TEMP_DIR)  # noqa: SIM115 - The response closes it.
    closers_of(response).append(file.close)
    for chunk in chunks:
        file.write(chunk)
        if not claim.is_anything_open() or file.tell() > _MOST_IN_BLOCK:
            break
    file.seek(0)
    response.streaming_content = chain(iter(partial(file.read, 64 * 1024), b""), chunks)
