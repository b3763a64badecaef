"""Find out whether the transactions of ATOMIC_REQUESTS belong to a protected view, or to one that calls it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from django.db import connections
from django.http import HttpRequest

from ..claims.claim import find_current_claim
from ..internals.django.db import find_blocks
from ..internals.django.db_requests import find_wrapped, has_opted_out
from ..transactions.atomic_requests import AtomicRequests
from ..transactions.request import RequestTransactions
from .layers import layers_of, own_attribute

_REQUEST = "idempotency_request"
"""The attribute of an ``atomic()`` block that holds the first request to have reached a protected view inside it."""


def transactions_of(
    request: HttpRequest, is_target: Callable[[Any], bool], on_reopen: Callable[[], None] | None = None
) -> RequestTransactions:
    """Return the transactions for a request to a protected view.

    :param is_target: returns whether the view that the URL resolved to is the protected one. If it is not, another view
        is calling the protected one, and the transaction belongs to that view.
    """
    # Django opens the transaction on its first alias last, so that it commits first.
    aliases = [alias for alias, entry in connections.settings.items() if entry["ATOMIC_REQUESTS"]][::-1]
    if not aliases:
        return RequestTransactions(on_reopen)
    match = getattr(request, "resolver_match", None)
    callback = getattr(match, "func", None)
    open_blocks = {alias: find_blocks(connections[alias]) for alias in aliases if not has_opted_out(callback, alias)}
    found = {}  # Django's block for each database, or None if the project has opened further blocks there.
    for alias, blocks in open_blocks.items():
        if blocks:
            found[alias] = blocks[0] if len(blocks) == 1 else None
    is_first_request = _reserve_blocks(found.values(), request)
    if not found or not is_first_request or find_current_claim() is not None:
        return RequestTransactions(on_reopen)
    if callback and is_target(find_wrapped(open_blocks, match)):
        return AtomicRequests(found, on_reopen)  # Django opened them for this very view, so the claim may commit them.
    return RequestTransactions(on_reopen)


def _reserve_blocks(blocks: Iterable[Any], request: HttpRequest) -> bool:
    """Note ``request`` as the owner of the blocks, and return ``True``. Stop with ``False`` at one that has another.

    A batch view may build a request for each of its items.
    """
    for block in filter(None, blocks):
        owner = vars(block).setdefault(_REQUEST, request)
        if owner is not request:
            return False
    return True


def leads_to(callback: Any, view: Any) -> bool:
    """Return whether ``callback`` is ``view`` with its decorators.

    :param view: a function or a class.
    """
    return any(
        view is each
        for layer in layers_of(callback)
        for each in (layer, own_attribute(layer, "cls"), own_attribute(layer, "view_class"))
    )
