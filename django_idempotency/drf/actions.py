"""Run an extra action of a view with ``PreconditionMixin``.

The action gets no transaction from us: it may commit by itself, or keep what it wrote before an error status.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from django.core.exceptions import ObjectDoesNotExist
from django.db import Error as DatabaseFailure, connections, router, transaction
from django.db.models import Field, Model
from rest_framework.response import Response

from ..claims.claim import find_current_claim
from ..claims.phased import PhasedClaim
from ..claims.slots import Slot
from ..core.scope import endpoint_name, endpoint_of
from ..internals.django.db import cannot_commit
from ..notices import warn_once
from ..operations.versions import ActionRow, action_rows
from .etags import PreconditionFailed, has_tag, is_tag_of_other_model
from .objects import read_from_primary, replace_method
from .saves import increment_on_save, prepare_field
from .versions import LockedVersion, describe_row, find_version_field, reload_if_stale


class RunningAction:
    """One call of an extra action."""

    def __init__(
        self, view: Any, lock_and_check: Callable[[Model, str], LockedVersion], *, needs_check: bool, is_strict: bool
    ) -> None:
        self._view = view
        self._lock_and_check = lock_and_check
        self._is_strict = is_strict
        self._claim = claim = find_current_claim()
        self._is_resumed = isinstance(claim, PhasedClaim) and claim.progress is not None
        """The first attempt has passed the check, and its phases may have raised the version."""
        self.needs_check = needs_check and not self._is_resumed
        self.version_fields: set[Field[Any, Any]] = set()
        """Those of the objects that the action has loaded."""
        self.version: LockedVersion | None = None
        """That of the row which has met the precondition, or whose version had to be raised."""
        self._rows: list[ActionRow] = []
        self._loaded: dict[ActionRow, tuple[Model, Field[Any, Any]]] = {}
        self._slot: Slot | None = None
        self._until_end = ExitStack()

    def run(self, handle: Callable[[], Response]) -> Response:
        with self._until_end:
            self._until_end.callback(action_rows.reset, action_rows.set(self._rows))
            try:
                with increment_on_save(self.version_fields):
                    response = handle()
            except BaseException:
                with suppress(DatabaseFailure):  # It would hide the error of the action.
                    self._raise_versions(has_succeeded=False)
                raise
            has_succeeded = response.status_code < 400
            if isinstance(self._claim, PhasedClaim) and self._claim.sealed:
                has_succeeded = self._claim.sealed.status < 400  # The client gets that response instead.
            self._raise_versions(has_succeeded=has_succeeded)
        if self.needs_check and has_succeeded and getattr(self._view, "detail", False):
            self._warn_of_unchecked_tag()
        return response

    def load(self, get_object: Callable[[], Any]) -> Any:
        """Return the object as the primary has it. The first call checks the precondition."""
        view = self._view
        with replace_method(view, "get_queryset", partial(read_from_primary, view.get_queryset)):
            instance = get_object()
        field = find_version_field(instance, view.version_field) if isinstance(instance, Model) else None
        if field is None:
            return instance
        model = instance.__class__  # not type(): request.user is a lazy object
        alias = router.db_for_write(model, instance=instance)
        self._notice_rollback()
        if self.needs_check and not self._is_tag_for_another(field):
            with transaction.atomic(using=alias):
                self._lock_and_check(instance, alias)
        reload_if_stale(instance, field, alias)
        self._watch(instance, field, alias)
        prepare_field(field, model)
        self.version_fields.add(field)
        return instance

    def is_past_check(self, instance: Model) -> bool:
        """Return whether it is too late to refuse the request, because it has written since this row was checked."""
        self._notice_rollback()
        is_checked = self.version is not None and self.version.is_same_row(instance)
        return self._is_resumed or (is_checked and self._rows[0].has_written)

    def accept(self, version: LockedVersion) -> None:
        """Keep other requests with this tag away until the action ends. Call this while the row is locked."""
        row = self._watch(version.instance, version.field, version.alias)
        if self.version is not None or "If-Match" not in self._view.request.headers:
            return
        if has_tag(self._view.request):
            self._slot, unfinished = version.reserve()
            self._until_end.enter_context(self._slot.kept())
            # A view in PHASED mode will start an operation, and may write before it does.
            if isinstance(self._claim, PhasedClaim) and unfinished not in (None, self._claim.row.id):
                raise PreconditionFailed
            row.note_tag(version.reservation, unfinished, PreconditionFailed)
        self.needs_check = row.has_written = False
        self.version = version
        self._rows.sort(key=lambda each: each is not row)

    def _notice_rollback(self) -> None:
        """The action may have rolled back the block in which it was checked, to try again."""
        if self._slot and not self._slot.is_held():
            self.needs_check = True
            self.version = self._slot = None

    def _watch(self, instance: Model, field: Field[Any, Any], alias: str) -> ActionRow:
        reservation = describe_row(instance, field, alias)
        for row in self._rows:
            if row.reservation.row == reservation.row:
                return row
        row = ActionRow(reservation)
        self._until_end.enter_context(row)
        self._rows.append(row)
        self._loaded[row] = instance, field
        return row

    def _raise_versions(self, *, has_succeeded: bool) -> None:
        for row, (instance, field) in self._loaded.items():
            alias = row.reservation.alias
            if connections[alias].in_atomic_block and cannot_commit(connections[alias]):
                continue
            if self.version and has_succeeded and row is self._rows[0]:
                self.version.finish_action()
            if row.end() and row is self._rows[0]:
                with transaction.atomic(using=alias), suppress(ObjectDoesNotExist):
                    self.version = LockedVersion(instance, field, alias)

    def _is_tag_for_another(self, field: Field[Any, Any]) -> bool:
        """The GET of this URL may show another object, such as the address of an order."""
        if self._is_strict or "GET" not in self._view.allowed_methods:
            return False
        return is_tag_of_other_model(self._view.request, field)

    def _warn_of_unchecked_tag(self) -> None:
        warning = "%s has ignored If-Match. Let the action load the object of that tag by self.get_object()."
        claim = self._claim
        if claim is None:
            view = f"{type(self._view).__module__}.{type(self._view).__qualname__}"
            endpoint = endpoint_name(view, getattr(self._view, "action", None), str(self._view.request.method))
            warn_once(endpoint, warning, endpoint)
        else:
            endpoint = endpoint_of(claim.row.scope)
            claim.after_end.append(partial(warn_once, endpoint, warning, endpoint))
