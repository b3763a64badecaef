"""Run an extra action of a view with ``PreconditionMixin``.

The action gets no transaction from us: it may commit by itself, or keep what it wrote before an error status.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import cache, partial
from typing import Any

from django.db import connections, router, transaction
from django.db.models import Field, Manager, Model, QuerySet
from django.db.models.signals import pre_save
from rest_framework.response import Response
from rest_framework.viewsets import ViewSetMixin

from ..claims.claim import find_current_claim
from ..claims.phased import PhasedClaim
from ..core.policy import UNSAFE_METHODS
from ..core.scope import endpoint_name, endpoint_of
from ..notices import warn_once
from .etags import PreconditionFailed
from .objects import read_from, replace_method
from .saves import increment_on_save, prepare_field
from .versions import LockedVersion, find_version_field, reload_if_stale

_running: ContextVar[RunningAction | None] = ContextVar("django_idempotency_action", default=None)


class RunningAction:
    """One call of an extra action."""

    def __init__(self, view: Any, lock_and_check: Callable[[Model, str], LockedVersion], *, needs_check: bool) -> None:
        self._view = view
        self._lock_and_check = lock_and_check
        self._aliases_in_transaction = {each.alias for each in connections.all() if each.in_atomic_block}
        self.needs_check = needs_check
        self.version_fields: set[Field[Any, Any]] = set()
        """Those of the objects that the action has loaded."""
        self.checked: LockedVersion | None = None
        """The version that has met the precondition of the request."""
        self.needs_second_check = False
        """Whether the lock has ended with the check, and the action has not saved the row yet."""

    def run(self, handle: Callable[[], Response]) -> Response:
        claim = find_current_claim()
        if isinstance(claim, PhasedClaim) and claim.progress:
            self.needs_check = False  # The first attempt has passed, and its phases may have raised the version.
        outer = _running.set(self)
        try:
            with increment_on_save(self.version_fields):
                response = handle()
        finally:
            _running.reset(outer)
        has_succeeded = response.status_code < 400
        if self.checked and has_succeeded:
            self.checked.finish_action()
        if self.needs_check and has_succeeded and getattr(self._view, "detail", False):
            self._warn_of_unchecked_tag()
        return response

    def load(self, get_object: Callable[[], Any]) -> Any:
        """Return the object as the primary has it. The first call checks the precondition."""
        view = self._view
        with replace_method(view, "get_queryset", partial(_read_from_primary, view.get_queryset)):
            instance = get_object()
        if not isinstance(instance, Model):
            return instance
        field = find_version_field(instance, view.version_field)
        if field is None:
            return instance
        model = instance.__class__  # not type(): request.user is a lazy object
        alias = router.db_for_write(model, instance=instance)
        if self.needs_check:
            self._check(instance, field, alias)
        else:
            reload_if_stale(instance, field, alias)
        prepare_field(field, model)
        self.version_fields.add(field)
        return instance

    def _check(self, instance: Model, field: Field[Any, Any], alias: str) -> None:
        with transaction.atomic(using=alias):
            self.checked = self._lock_and_check(instance, alias)
            reload_if_stale(instance, field, alias)
        if alias not in self._aliases_in_transaction and self._view.request.headers["If-Match"].strip() != "*":
            self.needs_second_check = True
            pre_save.connect(_check_before_save, sender=instance.__class__)

    def check_again(self, instance: Model) -> None:
        """:raises PreconditionFailed: somebody has changed the row between the check and its first ``save()``."""
        checked = self.checked
        if not self.needs_second_check or checked is None or not checked.is_same_row(instance):
            return
        self.needs_second_check = False
        claim = find_current_claim()
        if isinstance(claim, PhasedClaim) and claim.progress:
            return  # An operation that has begun may have charged a card, and must finish.
        if not checked.increment_if_unchanged():
            raise PreconditionFailed

    def _warn_of_unchecked_tag(self) -> None:
        warning = "%s has ignored If-Match. Let the action load an object with a version by self.get_object()."
        claim = find_current_claim()
        if claim is None:
            view = f"{type(self._view).__module__}.{type(self._view).__qualname__}"
            endpoint = endpoint_name(view, getattr(self._view, "action", None), str(self._view.request.method))
            warn_once(endpoint, warning, endpoint)
        else:
            endpoint = endpoint_of(claim.row.scope)
            claim.after_end.append(partial(warn_once, endpoint, warning, endpoint))


def _check_before_save(instance: Model, **_: object) -> None:
    action = _running.get()
    if action is not None:
        action.check_again(instance)


@cache
def find_writing_actions(cls: type) -> set[str]:
    """Return the names of the handlers that extra actions have for unsafe methods."""
    names = set()
    if issubclass(cls, ViewSetMixin):
        for action in cls.get_extra_actions():
            for method, name in action.mapping.items():  # type: ignore[attr-defined]
                if method.upper() in UNSAFE_METHODS:
                    names.add(name)
    return names


def _read_from_primary(get_queryset: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    queryset = get_queryset(*args, **kwargs)
    if not isinstance(queryset, QuerySet | Manager):
        return queryset
    return read_from(queryset.select_for_update().db, queryset)  # A queryset that locks is routed as a write.
