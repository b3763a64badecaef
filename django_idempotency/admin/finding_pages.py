"""Find the key that a customer reports: by customer and key, or by the reference in an error."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple
from uuid import UUID

from django.contrib.auth import get_permission_codename, get_user_model
from django.core.exceptions import FieldDoesNotExist, PermissionDenied, ValidationError
from django.db import Error as DatabaseFailure, connections
from django.db.models import Q
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _

from ..checks.terms import protections_of, views_in_use
from ..conf import current
from ..core.errors import MalformedKey
from ..core.scope import endpoint_name, escape_principal
from ..models import OutcomeCount
from ..recovery import finding
from ..recovery.display import ON_SCREEN, describe_caller, describe_request, find_state, format_duration
from ..scopes import name_user
from ..storage.connecting import closed_again
from ..storage.transactions import time_limit
from .base import KeyPages, databases_of, is_same_caller, is_unreadable
from .story import tell_decisions

_MOST_USERS = 20


class _Result(NamedTuple):
    answer: str
    """What to say if there is not exactly one record."""

    found: Sequence[Any] = ()
    decisions: Sequence[tuple[str, str]] = ()
    """What people have decided about a record that is gone."""


class FindingPages(KeyPages):
    def find(self, request: HttpRequest) -> HttpResponse:
        """Search for a record. A single one opens at once."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        # PostgreSQL takes no NUL.
        customer, key = (request.GET.get(name, "").replace("\0", "").strip() for name in ("customer", "key"))
        answer, found, decisions = _search(request, customer, key, sees_users=_may_view_users(request))
        if len(found) == 1:
            return HttpResponseRedirect(self.address_of(found[0]))
        context = {
            "title": _("Find a request"),
            "customer": customer,
            "key": key,
            "answer": answer,
            "events": decisions,
            "found": [
                (
                    self.address_of(each),
                    ON_SCREEN[find_state(each)],
                    format_duration(each.age),
                    describe_request(each),
                    describe_caller(each),
                )
                for each in found
            ],
        }
        return self.render(request, "find.html", context)


def _may_view_users(request: Any) -> bool:
    meta = get_user_model()._meta
    names = (get_permission_codename(action, meta) for action in ("view", "change"))
    return any(request.user.has_perm(f"{meta.app_label}.{name}") for name in names)


def _search(request: HttpRequest, customer: str, text: str, *, sees_users: bool) -> _Result:
    """Search each database whose keys this person may see.

    :param sees_users: find users by their names. Whoever may not view them must not learn here who has an account.
    """
    try:
        key = finding.parse_typed_key(text)
    except MalformedKey:
        return _Result(_("This is neither a key nor a reference.") if text else "")
    # The text may be a principal itself, such as company:7.
    typed = [customer] if customer else []
    users = _find_users(customer) if customer and sees_users else {}
    found, unread = [], []
    for alias in databases_of(request):
        try:
            with closed_again(connections[alias]), time_limit(alias):
                known = [name for name, user in users.items() if is_same_caller(request, alias, user)]
                found += _look_into(alias, key, [*typed, *known])
        except DatabaseFailure as error:
            if not is_unreadable(error):
                raise
            unread.append(alias)
    if found:
        return _Result(_("Several customers use this key. Whose is it?"), found)
    if unread:
        return _Result(_("Nobody knows at the moment: %s cannot be read. Try again later.") % ", ".join(unread))
    if decisions := tell_decisions(request, _possible_ids(key, [*typed, *users])):
        gone = _(
            "The record of this request is gone. Read its history, and look at the payments before they pay again."
        )
        return _Result(gone, decisions=decisions)
    return _Result(_explain_absence(customer, is_user=bool(users), sees_users=sees_users))


def _explain_absence(customer: str, *, is_user: bool, sees_users: bool) -> str:
    """Return what to do if no record was found. Support must not take a payment for one that never arrived."""
    if not customer:
        return _("No request has this reference. If it is a key, add the customer.")
    if not sees_users:
        return _("Nothing was found, but your account may not look up customers. Ask for the reference of the error.")
    if not is_user:
        return _("Neither the customer nor the key was found. Check both.")
    return _(
        "The search found no record of this key, but it does not know every scope. Ask for the reference of the error, "
        "and look at the payments before they pay again."
    )


def _look_into(alias: str, key: str, callers: list[str]) -> list[Any]:
    found = {each.pk: each for each in finding.find_at_once(alias, key)}
    if callers:
        # by_credential adds a slash and the credential to the user.
        ours = tuple(f"{escape_principal(caller)}{end}" for caller in callers for end in " /")
        found = {pk: each for pk, each in found.items() if each.scope.startswith(ours)}
        found |= {each.pk: each for each in finding.find_by_ids(alias, _possible_ids(key, callers))}
    return list(found.values())


def _possible_ids(key: str, callers: list[str]) -> list[UUID]:
    of_callers = finding.possible_ids(callers, _known_endpoints(), key) if callers else []
    return [*of_callers, *filter(None, [finding.as_id(key)])]


def _find_users(customer: str) -> dict[str, Any]:
    """Return the users whom the text names, by their principals."""
    model: Any = get_user_model()
    query = Q()
    for name in (model.USERNAME_FIELD, model.get_email_field_name()):
        try:
            model._meta.get_field(name)
        except FieldDoesNotExist:
            continue
        query |= Q(**{f"{name}__iexact": customer})
    with suppress(ValidationError):
        # The admin itself writes "user 5".
        number = customer.removeprefix(f"{model._meta.verbose_name} ")
        query |= Q(pk=model._meta.pk.to_python(number))
    users = model._default_manager.filter(query)[:_MOST_USERS]
    return {name: user for user in users if (name := name_user(user))}


def _known_endpoints() -> set[str]:
    """Return the endpoints of the protected views, and all that were counted, such as those of functions."""
    declared = {pair for protection in protections_of(views_in_use()) for pair in protection.endpoints}
    known = {name for pair in declared for name in _spell(*pair)}
    if current().COUNTS:
        counted = OutcomeCount.objects.using(current().DATABASES[0]).order_by()
        known.update(counted.values_list("endpoint", flat=True).distinct())
    return known


def _spell(name: str, method: str) -> Iterator[str]:
    """Yield the endpoint for a view of this name, and for an action if the name may end with one."""
    yield endpoint_name(name, None, method)
    view, _colon, action = name.rpartition(":")
    if view and action:
        yield endpoint_name(view, action, method)
