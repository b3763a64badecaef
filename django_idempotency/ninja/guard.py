"""Guard an operation of Django Ninja for one request.

The key is claimed inside the ``run`` of the operation: after authentication and throttles, and before the arguments are
validated. Ninja has no public hook there, so this module replaces the private ``_run_checks``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import copy
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, cast

from asgiref.sync import sync_to_async
from django.http import HttpRequest, HttpResponse
from django.http.response import HttpResponseBase
from ninja.errors import ValidationError
from ninja.operation import Operation

from ..claims.transactions import RequestTransactions
from ..conf import current
from ..core.errors import AnonymousScope, IdempotencyError
from ..core.fingerprint import Content
from ..core.policy import IdempotencyPolicy
from ..core.scope import endpoint_name
from ..http.asynchronous import needs_thread, to_async, to_sync
from ..http.exchange import Exchange, KeySource
from ..http.problems import problem_response
from ..http.requests import has_key, read_content
from ..scopes import GENERIC, by_credential, by_user, has_doubtful_user
from ..storage.errors import is_out_of_reach

_IN_FORCE = "_idempotency_in_force"


def is_in_force(request: HttpRequest, policy: IdempotencyPolicy) -> bool:
    """Return ``True`` if a guard has applied this very policy to the request, ``False`` otherwise."""
    return getattr(request, _IN_FORCE, None) is policy


class Guard:
    """Handles the key of one request to an operation.

    :param name: the dotted path of the function.
    :param arguments: the arguments in the URL.
    """

    def __init__(
        self,
        name: str,
        policy: IdempotencyPolicy,
        request: HttpRequest,
        arguments: Mapping[str, Any],
        transactions: RequestTransactions,
    ) -> None:
        self._name = name
        self._policy = policy
        self._request = request
        self._arguments = arguments
        self._user_before = getattr(request, "user", None)
        self._exchange = Exchange(request, transactions)
        self._exception: Exception | None = None
        """What the function or the validation raised."""

    def run(self, operation: Operation) -> HttpResponseBase:
        """Run the operation, and return the response to send."""
        return self._respond(lambda: self._run_guarded(operation))

    async def await_without_claim(self, operation: Operation) -> HttpResponseBase:
        """Run an asynchronous operation for a request that has come without a key, or is only observed."""
        run_checks: Any = operation._run_checks  # noqa: SLF001 - see above

        async def skip_checks(_: HttpRequest) -> None:
            """They have run, and a throttle would count twice."""

        async def await_checks_and_count(request: HttpRequest) -> HttpResponseBase | None:
            refusal: HttpResponse | None = await run_checks(request)
            if refusal is None and needs_thread(request, self._policy):  # The authentication has supplied a key.
                counted._run_checks = skip_checks  # noqa: SLF001
                return await to_async(self.run)(counted)
            return refusal or await sync_to_async(self._respond)(lambda: self._claim(operation))

        counted: Any = copy(operation)
        counted._run_checks = await_checks_and_count  # noqa: SLF001
        response: HttpResponseBase = await type(counted).run(counted, self._request, **self._arguments)
        return response

    def _respond(self, handle: Callable[[], Any]) -> HttpResponseBase:
        try:
            with self._exchange, self._exchange.outage_refused(self._find_unclaimed):
                return self._exchange.finish(handle(), self._exception)
        except IdempotencyError as error:
            if not self._exchange.is_refusal(error):
                raise
            return problem_response(error)
        finally:
            self._exception = None  # Its traceback leads back here, and would keep the variables of the function alive.

    def _find_unclaimed(self) -> str | None:
        """Return the endpoint if the request has a key that is not claimed yet."""
        request, policy, method = self._request, self._policy, self._request.method or ""
        if is_in_force(request, policy) or not has_key(request, elsewhere=policy.key is not None):
            return None
        if method not in current().resolve(policy).methods:
            return None
        return endpoint_name(self._name, None, method, policy.endpoint)

    def _run_guarded(self, operation: Operation) -> HttpResponseBase:
        # Copies, because other threads use the same objects.
        guarded: Any = copy(operation)
        guarded.api = copy(operation.api)
        run_checks = guarded._run_checks  # noqa: SLF001 - see above
        on_exception, run = operation.api.on_exception, cast("Any", type(operation).run)

        def run_checks_and_claim(request: HttpRequest) -> HttpResponse | None:
            response: HttpResponse | None = run_checks(request) or self._claim(operation)
            return response

        async def await_checks_and_claim(request: HttpRequest) -> HttpResponse | None:
            return await run_checks(request) or await sync_to_async(self._claim)(operation)

        def undo_first(request: HttpRequest, error: Exception) -> HttpResponse:
            self._note(error)
            if not operation.is_async:  # An event loop must not wait for the database.
                self._exchange.undo(error)
            try:
                return on_exception(request, error)
            except Exception as unhandled:
                if not self._exchange.drop_late_refusal(unhandled):
                    raise
                return HttpResponse()

        guarded._run_checks = await_checks_and_claim if operation.is_async else run_checks_and_claim  # noqa: SLF001
        guarded.api.on_exception = undo_first
        response: HttpResponseBase = (to_sync(run) if operation.is_async else run)(
            guarded, self._request, **self._arguments
        )
        if operation.is_async and self._exception is not None:
            self._exchange.undo(self._exception)
        if isinstance(self._exception, ValidationError):
            # Ninja sends 422, which would be recorded. But the corrected request must find the key free. This comes
            # after the exception handlers, because one of the project may read the status.
            self._exception.status_code = 400  # type: ignore[attr-defined]
        return response

    def _claim(self, operation: Operation) -> HttpResponse | None:
        """Return the recorded response, or None if the function must run."""
        setattr(self._request, _IN_FORCE, self._policy)
        policy, method = current().resolve(self._policy), self._request.method or ""
        if method not in policy.methods:
            return None
        endpoint = endpoint_name(self._name, None, method, policy.endpoint)
        source = _OperationSource(self._request, policy, endpoint, (), self._arguments, self._user_before)
        try:
            return self._exchange.admit(source)
        except IdempotencyError:
            raise
        except Exception as error:  # noqa: BLE001 - A scope may raise an HttpError, as the function would.
            return operation.api.on_exception(self._request, error)

    def _note(self, error: Exception) -> None:
        """Keep the error, which decides whether the response that is made of it will be recorded."""
        self._exchange.note_raised(error)
        if self._exchange.is_refusal(error):
            raise error  # An operation raised it. An exception handler of the project could only make it less exact.
        if is_out_of_reach(error) and self._find_unclaimed():
            raise error  # for outage_refused. An exception handler of the project may make 500 of any error.
        self._exception = error


@dataclass
class _OperationSource(KeySource):
    """Reads the caller from where Ninja puts it.

    :param user_before: ``request.user`` before the authentication. It is that of the session, who may be another one.
    """

    user_before: Any = None

    def read_principal(self) -> str | None:
        """Return what the authentication has found: a user, or an API key. The claims of a token are neither."""
        if self.policy.scope not in GENERIC:
            return super().read_principal()
        if self._has_set_user() and self._needs_id_of_user():
            return by_user(self.request)  # A user without a permanent id is refused: others may have the same API key.
        user = self._find_returned_user()
        auth = getattr(self.request, "auth", None)  # Not earlier: if the user fails, the error report would show it.
        return user or by_credential(SimpleNamespace(user=auth, auth=auth))

    def read_content(self) -> Content:
        # Without the API key, which the scope has if it matters: a client may have renewed it.
        return read_content(self.request, self._find_any_user, (), self.kwargs, self.policy)

    def _find_any_user(self) -> str | None:
        """The authentication may have let in the user of the session, and have returned their company.

        :raises AnonymousScope: a middleware has set a user without a permanent id. Others may have the same API key.
        """
        returned = self._find_returned_user()
        other = by_user(self.request)  # It may also have returned a technical user, who acts for this one.
        if returned and other and other != returned:
            return f"{returned} for {other}"
        if not (returned or other) and self._needs_id_of_user():
            raise AnonymousScope
        return returned or other

    def _needs_id_of_user(self) -> bool:
        """Return ``True`` if ``request.user`` is refused without a permanent id, ``False`` otherwise."""
        if self.policy.scope is by_user:
            return bool(getattr(getattr(self.request, "user", None), "is_authenticated", False))
        return self.policy.scope in GENERIC and has_doubtful_user(self.request)

    def _has_set_user(self) -> bool:
        """Return ``True`` if the authentication has put a user into ``request.user``, ``False`` otherwise."""
        user = getattr(self.request, "user", None)
        return user is not self.user_before and bool(getattr(user, "is_authenticated", False))

    def _find_returned_user(self) -> str | None:
        """If the authentication has only let the caller in, return the user of the session."""
        auth = getattr(self.request, "auth", None)
        return by_user(self.request if auth is None or auth is True else SimpleNamespace(user=auth, auth=auth))
