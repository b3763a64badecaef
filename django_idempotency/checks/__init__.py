"""The checks of ``manage.py check``. docs/reference/checks.md lists them.

They read the settings, the routers and the URLconf. With ``--database default`` they also ask the server. Both
``discovery`` and ``storage.inspection`` collect the facts, and the modules here judge them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Tags, register

from ..conf import current, problems
from ..discovery.protections import protections_of
from ..discovery.views import views_in_use
from . import settings, views
from .causes import Cause, group_by_cause
from .databases import check_database
from .endpoints import check_endpoints
from .health import HEALTH, adjust_level
from .ids import build_message, short_id
from .names import check_vanished_names
from .operations import check_definitions
from .policies import resolve_policies
from .values import check_annotations

TAG = "idempotency"

_HIDE_OTHERS = ("E030", "W031", "E032", "E033", "E035")
"""After these faults, no others can be found. If they could be silenced, a neglected store would look healthy."""


@register(TAG)
def check_settings(**_: Any) -> list[CheckMessage]:
    """Check IDEMPOTENCY, and the databases and routers that it names."""
    faults = [build_message("E001", message, hint) for message, hint in problems()]
    if faults:
        return faults  # The other checks need valid settings.
    return [
        *settings.check_observe_only(),
        *(fault for alias in current().DATABASES for fault in settings.check_alias(alias)),
        *settings.check_routing(),
        *settings.check_key_routers(),
        *settings.check_tenant_tables(),
        *settings.check_atomic_requests(),
        *settings.check_cors_headers(),
    ]


@register(TAG)
def check_views(**_: Any) -> list[CheckMessage]:
    return [cause.summarize() for cause in find_view_faults()]


def find_view_faults() -> list[Cause]:
    """Return what is wrong with the views of ROOT_URLCONF, with all names for each cause."""
    if problems():
        return []
    in_use = views_in_use()
    protections = protections_of(in_use)
    policies = resolve_policies(protections)
    messages = [
        *views.check_in_force(in_use),
        *views.check_chosen_ids(in_use),
        *views.check_outer_transactions(in_use),
        *(fault for protection in protections for fault in views.check_protection(protection)),
        *(fault for alias in current().DATABASES for fault in settings.check_isolation_option(alias, policies)),
        *settings.check_late_requests(policies),
        *views.check_tenants(protections),
        *views.check_derived_keys(protections),
        *views.check_shared_names(protections),
        *check_endpoints(in_use),
    ]
    return group_by_cause(messages)


@register(TAG)
def check_operations(**_: Any) -> list[CheckMessage]:
    return [] if problems() else list(check_definitions())


@register(TAG)
def check_values(**_: Any) -> list[CheckMessage]:
    return [] if problems() else list(check_annotations())


@register(TAG, deploy=True)
def check_deployment(**_: Any) -> list[CheckMessage]:
    if problems() or django_settings.DEBUG or not current().FAILPOINTS_ENABLED:
        return []
    hint = "Enable FAILPOINTS_ENABLED in tests only."
    return [build_message("W010", "An environment variable can make this process kill or stop itself.", hint)]


@register(Tags.database, TAG)
def check_databases(
    databases: Sequence[str] | None = None, *, with_encryption: bool = True, **_: Any
) -> list[CheckMessage]:
    """Check the databases that were named: these checks ask a server."""
    if problems():
        return []
    aliases = [alias for alias in databases or () if alias in current().DATABASES]
    policies = resolve_policies(protections_of(views_in_use())) if aliases else []
    return [
        adjust_level(fault)
        for alias in aliases
        for fault in check_database(alias, policies, with_encryption=with_encryption)
    ]


@register(Tags.database, TAG, deploy=True)
def check_names(databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    if problems():
        return []
    return [fault for alias in databases or () if alias in current().DATABASES for fault in check_vanished_names(alias)]


def find_health_faults(alias: str, *, with_encryption: bool = False) -> list[CheckMessage]:
    """Return what ``status`` and the admin report about a database: what can change from one day to the next.

    :param with_encryption: also look for missing encryption keys, which reads too many records for a page.
    """
    messages = check_databases(databases=[alias], with_encryption=with_encryption)
    faults = [fault for fault in messages if short_id(fault) in HEALTH]
    return [fault for fault in faults if short_id(fault) in _HIDE_OTHERS or not fault.is_silenced()]
