"""Read the body of a request for its fingerprint, and leave all of it to the view."""

from ...internals.django.lengths import has_broken_off, refuse_partial_form
from ...internals.django.streams import keep_readable, lend, lend_request, stop_keeping
from .reading import BodyLoan, read_body

__all__ = [
    "BodyLoan",
    "has_broken_off",
    "keep_readable",
    "lend",
    "lend_request",
    "read_body",
    "refuse_partial_form",
    "stop_keeping",
]
