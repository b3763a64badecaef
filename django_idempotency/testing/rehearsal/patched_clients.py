"""Patch Django's test clients, so that each write has a key and is sent again."""

import logging
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from copy import copy, deepcopy
from functools import partial
from typing import Any
from unittest.mock import patch

from asgiref.sync import async_to_sync, sync_to_async
from django import test
from django.core import mail
from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.http import HttpResponseBase

from ...core.contexts import contextmanager
from ...core.policy import UNSAFE_METHODS
from ...core.request_outcomes import RequestOutcome
from ...internals.django.testing import (
    as_blocks_of_test_case,
    atomic_of_test_case,
    copy_request,
    find_blocks_of_test,
    find_capturing_connections,
    within_test_environment,
    without_capturing,
)
from ...internals.patching import install
from ..clients import add_key_to_environ, add_key_to_scope
from ..repeated_request import RetrySafetyClient
from .attempts import Attempt, judge_first, judge_retry
from .findings import Finding, Result, add_finding, prepare_file
from .handlers import find_urlconf, note_reached
from .observing import current_attempt, observe, start_observing
from .pages import note_forms_without_key

_send = test.Client.request
_send_async = test.AsyncClient.request


def start_rehearsal() -> None:
    """Only the test clients send twice, so a server handles its requests as always."""
    prepare_file()
    find_urlconf()
    start_observing()
    install(test.Client, "request", _rehearse)
    install(test.AsyncClient, "request", _rehearse_async)


def _rehearse(client: test.Client, **environ: Any) -> object:
    first = Attempt(environ.get("REQUEST_METHOD", "GET"))
    if not _is_rehearsed(client, first.method):
        first.response = _send(client, **environ)
        if isinstance(client, RetrySafetyClient) and within_test_environment():  # It sends its own retries.
            note_reached(first.find_match(), first.method)
        _read_page(first.response)
        return first.response
    capturing = find_capturing_connections()
    send_again = None
    if _may_add_queries(capturing):
        given = {**client.defaults, **environ}
        environ = add_key_to_environ(given)
        first.has_added_key = environ != given
        send_again = partial(_send, _copy_client(client), **copy_request(environ))
    with without_capturing(capturing if send_again else []):
        with observe(first), as_blocks_of_test_case(find_blocks_of_test()):
            first.response = _send(client, **environ)
        return _finish(first, send_again)


async def _rehearse_async(client: test.AsyncClient, **scope: Any) -> object:
    first = Attempt(scope.get("method", "GET"))
    if not _is_rehearsed(client, first.method):
        first.response = await _send_async(client, **scope)
        await sync_to_async(_read_page)(first.response)
        return first.response
    capturing = await sync_to_async(find_capturing_connections)()
    send_again = None
    if _may_add_queries(capturing):
        given, scope = scope, add_key_to_scope(scope)
        first.has_added_key = scope != given
        send_again = partial(async_to_sync(_send_async), _copy_client(client), **copy_request(scope))
    with without_capturing(capturing if send_again else []):
        with observe(first), as_blocks_of_test_case(await sync_to_async(find_blocks_of_test)()):
            first.response = await _send_async(client, **scope)
        return await sync_to_async(_finish)(first, send_again)


def _may_add_queries(capturing: list[BaseDatabaseWrapper]) -> bool:
    return not capturing or os.environ.get("IDEMPOTENCY_REHEARSE", "").lower() == "all"


def _is_rehearsed(client: object, method: str) -> bool:
    # Some projects use the test client in production, or in a view that runs a batch of requests.
    if not within_test_environment() or current_attempt.get() is not None:
        return False
    return method in UNSAFE_METHODS and not isinstance(client, RetrySafetyClient)


def _copy_client[C: (test.Client, test.AsyncClient)](client: C) -> C:
    """Return a client that never gets the cookies of the first response, as if that was lost."""
    duplicate = copy(client)
    duplicate.cookies = deepcopy(client.cookies)
    return duplicate


def _finish(first: Attempt, send_again: Callable[[], Any] | None) -> object:
    """Add the request to the list, and give the test what the first attempt returned or raised."""
    is_protected = note_reached(first.find_match(), first.method)
    if not is_protected and RequestOutcome.MISSING_KEY in first.outcomes:  # The view has made a request of its own.
        first.endpoint, first.outcomes = None, set()
    endpoint = first.find_endpoint()
    if endpoint is not None:
        add_finding(Finding(endpoint, *_try_again(first, send_again)))
    if first.error is not None:
        raise first.error
    _read_page(first.response)
    return first.response


def _read_page(response: HttpResponseBase) -> None:
    # Resolving the address of a form may query the database, by a converter, and the test may count that query.
    if within_test_environment():
        with without_capturing(find_capturing_connections()):
            note_forms_without_key(response)


def _try_again(first: Attempt, send_again: Callable[[], Any] | None) -> tuple[Result, str]:
    if send_again is None:
        return Result.NOT_TRIED, "its test counts or logs queries; IDEMPOTENCY_REHEARSE=all tries it uncounted"
    decided = judge_first(first)
    if decided is not None:
        return decided
    retry = Attempt(first.method)
    with observe(retry), as_blocks_of_test_case(find_blocks_of_test()), _undo_effects():
        retry.response = send_again()
    return judge_retry(first, retry)


@contextmanager
def _undo_effects() -> Iterator[None]:
    """Discard the rows, mails and log lines of a retry, so that its test goes on to its next requests."""
    with ExitStack() as stack:
        stack.enter_context(patch.object(mail, "outbox", [], create=True))
        level = logging.root.manager.disable
        if level < logging.CRITICAL:  # Otherwise, the retry of another thread may have done it, and will undo it.
            logging.disable()
            stack.callback(logging.disable, level)
        for connection in connections.all(initialized_only=True):
            if _is_usable(connection):
                stack.enter_context(atomic_of_test_case(connection.alias))
                stack.callback(transaction.set_rollback, True, using=connection.alias)
        yield


def _is_usable(connection: BaseDatabaseWrapper) -> bool:
    if connection.connection is None:
        return False
    try:
        connection.cursor().close()
    except AssertionError, RuntimeError:  # Django and pytest-django deny the test this database.
        return False
    return True
