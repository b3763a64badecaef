"""The page of the tasks that are not sent yet, or have failed for good. It never shows their arguments."""

from __future__ import annotations

from django.core.exceptions import PermissionDenied
from django.db.models import F
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from ..recovery.support.display import format_duration
from ..storage.ages import span
from ..storage.base import first_never
from ..storage.dialects import Now
from ..transactions.own_sql import time_limit
from .base import KeyPages, database_of

_AT_ONCE = 100


class OutboxPages(KeyPages):
    def outbox(self, request: HttpRequest) -> HttpResponse:
        from .deferred import measure_backlog, select_unsent

        if not self.has_view_permission(request):
            raise PermissionDenied
        alias = database_of(request)
        rows = select_unsent(alias).defer("message").annotate(age=span(Now(), F("staged_at")))
        with time_limit(alias):
            total = measure_backlog(alias).staged
            oldest = list(rows.order_by("staged_at")[:_AT_ONCE]) if total else []
        never = first_never()  # A task that has failed for good is due at a date that stands for "never".
        tasks = [(row, format_duration(row.age), row.due_at >= never) for row in oldest]
        return self.render(request, "outbox.html", {"title": _("Unsent tasks"), "tasks": tasks, "total": total})
