"""Read the body of a request for its fingerprint, and leave all of it to the view."""

from ...internals.django.lengths import BROKEN_OFF, has_broken_off, refuse_partial_form
from ...internals.django.streams import Bookmark, keep_readable, lend, lend_request, stop_keeping
from .reading import read_body

__all__ = [
    "BROKEN_OFF",
    "Bookmark",
    "has_broken_off",
    "keep_readable",
    "lend",
    "lend_request",
    "read_body",
    "refuse_partial_form",
    "stop_keeping",
]
