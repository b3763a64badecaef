"""Run an extra action of a view with ``PreconditionMixin``.

The action gets no transaction from us: it may commit by itself, or keep what it wrote before an error status.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import cache, partial
from typing import Any

from django.db import connections, router, transaction
from django.db.models import Field, Manager, Model, QuerySet
from rest_framework.response import Response
from rest_framework.viewsets import ViewSetMixin

from ..claims.claim import find_current_claim
from ..claims.phased import PhasedClaim
from ..claims.reservations import current_reservation
from ..claims.slots import Slot, find_holder
from ..core.policy import UNSAFE_METHODS
from ..core.scope import endpoint_name, endpoint_of
from ..notices import warn_once
from .etags import PreconditionFailed, is_tag_of_other_model, read_versions
from .objects import read_from, replace_method
from .saves import increment_on_save, prepare_field
from .versions import LockedVersion, find_version_field, reload_if_stale


class RunningAction:
    """One call of an extra action."""

    def __init__(
        self, view: Any, lock_and_check: Callable[[Model, str], LockedVersion], *, needs_check: bool, is_strict: bool
    ) -> None:
        self._view = view
        self._lock_and_check = lock_and_check
        self._aliases_in_transaction = {each.alias for each in connections.all() if each.in_atomic_block}
        self.needs_check = needs_check
        self.version_fields: set[Field[Any, Any]] = set()
        """Those of the objects that the action has loaded."""
        self.checked: LockedVersion | None = None
        """The version that has met the precondition of the request."""
        self._is_strict = is_strict
        self._loaded: list[Model] = []
        self._slot: Slot | None = None
        self._is_slot_committed = False
        self._until_end = ExitStack()

    def run(self, handle: Callable[[], Response]) -> Response:
        claim = find_current_claim()
        if isinstance(claim, PhasedClaim) and claim.progress:
            self.needs_check = False  # The first attempt has passed, and its phases may have raised the version.
        with self._until_end:
            with increment_on_save(self.version_fields):
                response = handle()
            has_succeeded = response.status_code < 400
            if isinstance(claim, PhasedClaim) and claim.sealed:
                has_succeeded = claim.sealed.status < 400  # The client gets that response instead.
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
        if self._has_lost_slot():
            self.needs_check = True
            self.checked = self._slot = None
        if self.needs_check and not self._is_tag_for_another(field):
            self._check(instance, alias)
        reload_if_stale(instance, field, alias)
        prepare_field(field, model)
        self.version_fields.add(field)
        self._loaded.append(instance)
        return instance

    def has_checked(self, instance: Model, version: int) -> bool:
        """Return whether this row has met the precondition, and only the action has changed it since."""
        if self.checked is None or not self.checked.is_same_row(instance):
            return False
        if self._slot is None:
            return True  # The row has stayed locked.
        known = filter(self.checked.is_same_row, self._loaded)
        return any(getattr(each, self._view.version_field) == version for each in known)

    def _has_lost_slot(self) -> bool:
        """The action may have rolled back the block in which it was checked, to try again."""
        slot = self._slot
        if slot is None or self._is_slot_committed:
            return False
        return find_holder(slot.alias, slot.name) != slot.token

    def _is_tag_for_another(self, field: Field[Any, Any]) -> bool:
        """The GET of this URL may show another object, such as the address of an order."""
        if self._is_strict or "GET" not in self._view.allowed_methods:
            return False
        return is_tag_of_other_model(self._view.request, field)

    def _check(self, instance: Model, alias: str) -> None:
        with transaction.atomic(using=alias):
            version = self._lock_and_check(instance, alias)
        if read_versions(self._view.request, "If-Match") != {"*"}:
            if alias not in self._aliases_in_transaction:
                self._reserve(version, alias)
            self._until_end.callback(current_reservation.set, current_reservation.get())
            current_reservation.set(version.reservation)
        self.checked = version

    def _reserve(self, version: LockedVersion, alias: str) -> None:
        """:raises PreconditionFailed: another request with the same tag was faster."""
        slot = self._slot = version.reservation.take_for_action()
        if slot is not None:
            self._is_slot_committed = not connections[slot.alias].in_atomic_block
            self._until_end.enter_context(slot.kept())
        if connections[alias].in_atomic_block:
            return  # The action has a transaction of its own, so the row has been locked since the check.
        if slot is None or version.reservation.has_unfinished_operation() or version.has_changed():
            raise PreconditionFailed

    def _warn_of_unchecked_tag(self) -> None:
        warning = "%s has ignored If-Match. Let the action load the object of that tag by self.get_object()."
        claim = find_current_claim()
        if claim is None:
            view = f"{type(self._view).__module__}.{type(self._view).__qualname__}"
            endpoint = endpoint_name(view, getattr(self._view, "action", None), str(self._view.request.method))
            warn_once(endpoint, warning, endpoint)
        else:
            endpoint = endpoint_of(claim.row.scope)
            claim.after_end.append(partial(warn_once, endpoint, warning, endpoint))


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
