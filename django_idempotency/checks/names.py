"""Notice views and functions that were moved or renamed. Their name is part of each key, so retries would run again."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import unquote

from django.core.checks import CheckMessage
from django.db import Error as DatabaseFailure, connections
from django.utils.module_loading import autodiscover_modules

from ..conf import current
from ..core.request_outcomes import ENDPOINT_LENGTH, RequestOutcome
from ..core.scope import WITHOUT_KEY
from ..discovery.protections import drf_inspection, protections_of
from ..discovery.views import views_in_use
from ..functions import registered_names
from ..monitoring import history
from ..operations.discovery import load_operations
from ..retention.chunks import latest
from ..storage.ages import unfinished_keys
from ..storage.dialects import Now
from ..transactions.state import time_limit
from .ids import build_message


def check_vanished_names(alias: str) -> Iterator[CheckMessage]:
    try:
        with time_limit(alias):
            used = _find_used_endpoints(alias)
    except DatabaseFailure:
        return  # The checks of the database say why.
    for name, remedy in dict(_find_vanished(used)).items():
        yield build_message(
            "W072",
            f"Keys on {alias!r} were recently used for {name!r}, and nothing protected has that name now. If it was "
            "moved or renamed, retries run again.",
            f"{remedy} If it was removed, this warning ends when its records expire.",
        )


def _find_used_endpoints(alias: str) -> list[str]:
    records = [chunk.filter(expires_at__gt=Now()) for chunk in latest(connections[alias])]
    used: set[str] = set()
    for keys in (unfinished_keys(alias), *records):
        keyed = keys.exclude(scope__startswith=f"{WITHOUT_KEY} ").order_by()
        used.update(keyed.values_list(history.endpoint_of_scope(), flat=True).distinct())
    if alias == current().DATABASES[0]:
        # A quiet endpoint may have none of the latest records.
        totals = history.totals(since=current().RETENTION)
        used.update(endpoint for endpoint, counts in totals.items() if RequestOutcome.NEW.value in counts)
    return sorted(endpoint for endpoint in used if ":" in endpoint and len(endpoint) < ENDPOINT_LENGTH)


def _find_vanished(endpoints: list[str]) -> Iterator[tuple[str, str]]:
    """Yield each name that the code does not have, and how to keep it."""
    views = views_in_use()
    drf = drf_inspection()
    handlers: set[str] = set()
    for protection in protections_of(views):
        handlers.update(name for name, _method in protection.endpoints)
    # Only a request shows which of their handlers are protected.
    undecided = {view.name for view in views if drf and drf.has_policy_hook(view)}
    autodiscover_modules("tasks")
    functions = {*load_operations(), *registered_names()}
    for endpoint in endpoints:
        # An endpoint is "name:method", or "name:action:method" in a viewset.
        name, *action, method = map(unquote, endpoint.split(":"))
        if method == "RUN":
            without_task = name.rpartition(":")[0]  # The name of a task may follow that of the function.
            if name not in functions and without_task not in functions:
                yield name, f'Keep the name: @once(name="{name}", ...). If it has that name, import it in tasks.py.'
            continue
        handler = ":".join([name, *action])
        if handler in handlers or name in undecided:
            continue
        has_other_actions = any(each.startswith(f"{name}:") for each in handlers)
        if action and has_other_actions:
            yield handler, f"Keep the name {action[0]!r} for the action, and keep it protected."
        else:
            yield name, f'Keep the name: endpoint="{name}" in the policy or the decorator of the view.'
