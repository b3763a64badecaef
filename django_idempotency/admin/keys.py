"""The admin of the keys. It is read-only except for the decisions, and a million sealed records slow no page down.

Claims in flight are a few rows in a partition of their own. Sealed records are many, so the list shows only the first,
in the order of the primary key, and the search finds any of them by its id. No page counts all of them, or filters or
sorts by a column without an index.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import wraps
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.contrib.admin.views.main import ChangeList
from django.core.checks import CheckMessage
from django.core.paginator import Paginator
from django.db import Error as DatabaseFailure, connections, transaction
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.utils.functional import cached_property
from django.utils.translation import gettext as _, pgettext_lazy

from ..checks.settings import hidden_databases
from ..core.states import State
from ..models import IdempotencyKey
from ..recovery import display
from ..recovery.display import ON_SCREEN
from ..storage.ages import claim_conditions, with_ages
from ..storage.errors import error_class
from ..storage.transaction_state import time_limit
from .base import CLAIM_STATES, URL_PREFIX, database_of, databases_of, is_unreadable, mark_state
from .dashboard.pages import DashboardPages
from .decision_forms import MANUAL_DECISIONS
from .finding_pages import FindingPages
from .key_pages import SingleKeyPages
from .outbox_pages import OutboxPages

if TYPE_CHECKING:
    Keys = QuerySet[IdempotencyKey]
    _Paginator = Paginator[Any]
else:
    _Paginator = Paginator

AT_MOST = 1000
"""How many keys a list contains on all its pages. The database reads every row that a page skips."""


class StateFilter(admin.SimpleListFilter):
    title = pgettext_lazy("idempotency", "state")
    parameter_name = "state"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        return [
            *CLAIM_STATES.items(),
            (State.SEALED.value, _("%(answered)s: the first %(n)d") % {"answered": ON_SCREEN["sealed"], "n": AT_MOST}),
        ]

    def choices(self, changelist: ChangeList) -> Iterator[Any]:
        everything, *others = super().choices(changelist)
        yield {**everything, "display": _("not answered yet")}
        yield from others

    def queryset(self, request: HttpRequest, queryset: Keys) -> Keys:
        if self.value() == State.SEALED.value:
            return queryset.filter(state=State.SEALED.value)
        if condition := claim_conditions().get(self.value() or ""):
            return _in_flight(queryset).filter(condition)
        return _in_flight(queryset)


class DatabaseFilter(admin.SimpleListFilter):
    title = pgettext_lazy("idempotency", "database")
    parameter_name = "db"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        aliases = databases_of(request)
        return [(alias, alias) for alias in aliases] if len(aliases) > 1 else []

    def choices(self, changelist: ChangeList) -> Iterator[Any]:
        chosen = database_of(self.request)
        for choice, (alias, _title) in zip(list(super().choices(changelist))[1:], self.lookup_choices, strict=True):
            yield {**choice, "selected": alias == chosen}

    def queryset(self, request: HttpRequest, queryset: Keys) -> Keys:
        return queryset  # get_queryset() has chosen the database, for the pages of single keys too


class KeyList(ChangeList):
    def get_ordering(self, request: HttpRequest, queryset: Any) -> list[Any]:
        """Ignore the columns that the query string names: most have no index."""
        return list(self.model_admin.get_ordering(request))

    def url_for_result(self, result: Any) -> str:
        admin: Any = self.model_admin
        return str(admin.address_of(result))


class LimitedPaginator(_Paginator):
    @cached_property
    def count(self) -> int:
        keys: Any = self.object_list
        with time_limit(keys.db):
            return int(keys.order_by("pk").values("pk")[:AT_MOST].count())


@admin.register(IdempotencyKey)
class IdempotencyKeyAdmin(DashboardPages, OutboxPages, FindingPages, SingleKeyPages):
    list_display = ("state_now", "age", "request", "caller", "attempts")
    list_display_links = ("request",)
    list_filter = (StateFilter, DatabaseFilter)
    list_per_page = 100
    list_max_show_all = 0
    sortable_by = ()
    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER
    paginator = LimitedPaginator
    actions = None

    def check(self, **kwargs: Any) -> list[CheckMessage]:
        return [*super().check(**kwargs), *hidden_databases()]

    def get_urls(self) -> list[Any]:
        guard = self.admin_site.admin_view
        # No ATOMIC_REQUESTS: a sweep asks other systems, and the decision must commit before the page reports it.
        decide = guard(self.decide)
        for alias in connections:
            transaction.non_atomic_requests(using=alias)(decide)
        urls = [
            path("dashboard/", guard(self.dashboard), name=f"{URL_PREFIX}_dashboard"),
            path("store/", guard(self.store), name=f"{URL_PREFIX}_store"),
            path("outbox/", guard(self.outbox), name=f"{URL_PREFIX}_outbox"),
            path("find/", guard(self.find), name=f"{URL_PREFIX}_find"),
            *(
                path(f"<path:object_id>/{each.slug}/", decide, {"decision": each}, name=f"{URL_PREFIX}_{each.slug}")
                for each in MANUAL_DECISIONS
            ),
            *super().get_urls(),
        ]
        for url in urls:
            url.callback = self._explain_outage(url.callback)
        return urls

    def _explain_outage(self, view: Callable[..., HttpResponse]) -> Callable[..., HttpResponse]:
        @wraps(view)
        def explained(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
            try:
                return view(request, *args, **kwargs)
            except DatabaseFailure as error:
                if not is_unreadable(error):
                    raise
                return self._render_outage(request, error)

        return explained

    def _render_outage(self, request: HttpRequest, error: DatabaseFailure) -> HttpResponse:
        alias = database_of(request)
        context = {
            "title": _("No keys can be read on %s") % alias,
            "database": alias,
            "error": error_class(error),
            "others": [(each, self.address(each, "changelist")) for each in databases_of(request) if each != alias],
        }
        response = self.render(request, "outage.html", context)
        response.status_code = 503
        return response

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def lookup_allowed(self, lookup: str, value: Any, request: HttpRequest | None = None) -> bool:
        return lookup in ("state", "db")

    def get_queryset(self, request: HttpRequest) -> Keys:
        return with_ages(super().get_queryset(request).using(database_of(request)))

    def get_ordering(self, request: HttpRequest) -> tuple[str, ...]:
        return ("pk",) if request.GET.get("state") == State.SEALED.value else ("lease_expires_at", "pk")

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[ChangeList]:
        return KeyList

    @admin.display(description=pgettext_lazy("idempotency", "state"))
    def state_now(self, key: Any) -> str:
        return mark_state(key)

    @admin.display(description=pgettext_lazy("idempotency", "age"))
    def age(self, key: Any) -> str:
        return display.format_duration(key.age)

    @admin.display(description=pgettext_lazy("idempotency", "request"))
    def request(self, key: IdempotencyKey) -> str:
        return display.describe_request(key)

    @admin.display(description=pgettext_lazy("idempotency", "customer"))
    def caller(self, key: IdempotencyKey) -> str:
        return display.describe_caller(key)


def _in_flight(keys: Keys) -> Keys:
    return keys.filter(state=State.IN_FLIGHT.value)
