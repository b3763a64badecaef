"""In a batch, a project's ``dispatch`` calls the handler for each item of a list. All share the claim of the first."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from django.http import HttpResponse
from django.http.response import HttpResponseBase

from ..claims.claim import Claim
from ..core.errors import TransactionConflict
from .responses import make_placeholder


class Batch:
    """Keeps the further items from running if the first one got no claim, or the claim has lost its transaction."""

    _get_error: Callable[[], Exception] = TransactionConflict
    """Returns what a further item raises if there is no claim: the error of the first item's claim, if that failed."""

    def note_failed_claim(self, error: Exception) -> None:
        # Keep the original traceback, which would otherwise grow with each item that raises the error again.
        self._get_error = partial(error.with_traceback, error.__traceback__)

    def require_claim(self, claim: Claim | None) -> None:
        if claim is None:
            raise self._get_error()
        claim.require_connection()  # Without the transaction, the writes would commit at once.

    def forget_error(self) -> None:
        """Break the reference cycle through the traceback."""
        self._get_error = TransactionConflict


def skip_item(replacement: HttpResponse) -> HttpResponseBase:
    """Return empty data for a further item, because a recorded response or a refusal covers the whole batch."""
    return make_placeholder(HttpResponse(b"{}", status=replacement.status_code, headers=replacement.headers))
