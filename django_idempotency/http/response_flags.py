"""Record what a view tells a middleware besides its headers, so that the middleware treats a replay in the same way.

Two things are recorded: the *flags*, which are attributes that decorators such as ``csp_override`` put on a response,
and the page's CSP nonce. A replay may use that nonce again, because it is the same page, and goes to the same caller.

A replay lacks any other attribute of the response, and a flag that JSON cannot express. The result of an operation is
recorded before the view returns, so its replay has only the flags of decorators above ``idempotent_view``.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress

from django.http import HttpRequest, HttpResponseBase

from ..internals.django.responses import find_flags, find_used_nonce, set_nonce

_FLAG, _NONCE = ":mark", ":nonce"


def note_flags(request: HttpRequest, response: HttpResponseBase) -> Iterator[tuple[str, str]]:
    """Yield the notes to record. Call this after reading a streamed response, which may first use the nonce."""
    for name, value in find_flags(response).items():
        with suppress(TypeError, ValueError):
            yield _FLAG, json.dumps({name: value}, default=_list_set)
    if nonce := find_used_nonce(request):
        yield _NONCE, nonce


def _list_set(value: object) -> list[str]:
    if not isinstance(value, set):
        raise TypeError("not JSON")
    return sorted(value)  # Django also sorts a set of sources in a Content Security Policy.


def restore_flags(request: HttpRequest, response: HttpResponseBase, headers: Sequence[tuple[str, str]]) -> None:
    for name, value in headers:
        if name == _FLAG:
            vars(response).update(json.loads(value))
        elif name == _NONCE:
            set_nonce(request, value)
