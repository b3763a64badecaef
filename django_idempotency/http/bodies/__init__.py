"""Read the body of a request for its fingerprint, and leave all of it to the view."""

from ...internals.django.lengths import BROKEN_OFF, has_broken_off, refuse_partial_form
from ...internals.django.streams import Bookmark, call_and_rewind, keep_readable, preserve_request, stop_buffering
from .reading import read_body

__all__ = [
    "BROKEN_OFF",
    "Bookmark",
    "call_and_rewind",
    "has_broken_off",
    "keep_readable",
    "preserve_request",
    "read_body",
    "refuse_partial_form",
    "stop_buffering",
]
