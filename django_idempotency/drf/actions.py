"""Run an extra action of a view with ``PreconditionMixin``.

The action gets no transaction from us: it may commit by itself, or keep what it wrote before an error status. Without
a transaction the row cannot stay locked, so a slot reserves its version until the action ends. Incrementing it at the
check instead would break an action that compares the version by itself.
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
from ..claims.phased import PhasedClaim, with_first_record
from ..claims.slots import take_slot
from ..core.policy import UNSAFE_METHODS
from ..core.scope import endpoint_name, endpoint_of
from ..notices import warn_once
from .etags import PreconditionFailed, is_tag_of_other_model, read_versions
from .objects import read_from, replace_method
from .saves import increment_on_save, prepare_field
from .versions import LockedVersion, find_version_field, reload_if_stale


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
        self._until_end = ExitStack()

    def run(self, handle: Callable[[], Response]) -> Response:
        claim = find_current_claim()
        if isinstance(claim, PhasedClaim) and claim.progress:
            self.needs_check = False  # The first attempt has passed, and its phases may have raised the version.
        with self._until_end:
            outer = with_first_record.set(self._spend_tag)
            self._until_end.callback(with_first_record.reset, outer)
            with increment_on_save(self.version_fields):
                response = handle()
            has_succeeded = response.status_code < 400
            if has_succeeded:
                self._spend_tag()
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
        # The GET of this URL may show another object, such as the address of an order.
        is_for_another = "GET" in view.allowed_methods and is_tag_of_other_model(view.request, field)
        if self.needs_check and not is_for_another:
            self._check(instance, alias)
        reload_if_stale(instance, field, alias)
        prepare_field(field, model)
        self.version_fields.add(field)
        return instance

    def _check(self, instance: Model, alias: str) -> None:
        with transaction.atomic(using=alias):
            version = self._lock_and_check(instance, alias)
        if alias not in self._aliases_in_transaction and read_versions(self._view.request, "If-Match") != {"*"}:
            self._reserve(version, alias)
        self.checked = version

    def _reserve(self, version: LockedVersion, alias: str) -> None:
        """:raises PreconditionFailed: another request with the same tag was faster."""
        slot = take_slot(*version.name_slot())
        if slot is not None:
            self._until_end.enter_context(slot.kept())
        if connections[alias].in_atomic_block:
            return  # The action has a transaction of its own, so the row has been locked since the check.
        if slot is None or version.has_changed():
            raise PreconditionFailed

    def _spend_tag(self) -> None:
        if self.checked:
            self.checked.finish_action()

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
