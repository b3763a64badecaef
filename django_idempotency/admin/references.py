"""Where else to look: the customer, the rows that a request wrote, and the ids that other systems gave."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import unquote, urlsplit

from django.apps import apps
from django.contrib.admin import AdminSite
from django.db import Error as DatabaseFailure, router, transaction
from django.db.models import UUIDField
from django.http import HttpRequest
from django.urls import reverse

from ..core.operations import registry
from ..core.progress import StepKind
from ..core.scope import endpoint_of
from ..recovery.display import describe_request
from ..scopes import have_tenants_schemas
from ..storage.schema import is_missing
from .base import is_same_caller
from .contents import response_of, steps_of

_AN_ID = re.compile(r"[\w.:-]{1,64}")


@dataclass(frozen=True)
class Reference:
    name: str
    value: str
    url: str = ""


def find_references(key: Any, site: AdminSite, request: HttpRequest) -> list[Reference]:
    """Return ``charge ch_1`` if a step recorded it as an id, and ``card payment 42`` with its page in the admin.

    Other results may be anybody's data. They are left out, unless they name a row that this person may see.
    """
    caller = _find_caller(key, site, request)
    found: dict[str, Reference] = {}
    for name, value, is_id, is_ours in _read_ids(key):
        reference = _find_row(key, site, request, name if is_ours else "", value)
        if reference is None and is_id:
            reference = Reference(name.replace("_", " "), value)
        if reference is not None:
            found.setdefault(value, reference)
    return [*([caller] if caller else []), *found.values()]


def _find_caller(key: Any, site: AdminSite, request: HttpRequest) -> Reference | None:
    kind, _colon, pk = unquote(key.scope.partition(" ")[0]).partition(":")
    with suppress(LookupError, ValueError):
        return _open_row(site, request, apps.get_model(kind), pk, partial(is_same_caller, request, key._state.db))
    return None


def _read_ids(key: Any) -> Iterator[tuple[str, str, bool, bool]]:
    """Yield a name, a value, whether the record calls it an id, and whether it is ours, and not of another system."""
    for step in steps_of(key):
        name, result = str(step.get("name")), step.get("result")
        is_ours = step.get("kind") != StepKind.CALL.value
        if isinstance(result, dict):
            for field, value in result.items():
                if (field == "id" or field.endswith("_id")) and _may_be_id(value):
                    yield name if field == "id" else field.removesuffix("_id"), str(value), True, is_ours
        elif _may_be_id(result):
            yield name, str(result), False, is_ours
    for name, value in _read_answer(key):
        yield name, value, False, True


def _read_answer(key: Any) -> Iterator[tuple[str, str]]:
    """Yield the ids in the header ``Location`` and in the body of an answer, each after a guess of its model."""
    response = response_of(key)
    for header, value in response.headers:
        if header.lower() == "location" and key.response_status < 300:  # A redirect may lead to a row of any kind.
            with suppress(ValueError):  # The view may have sent what a client wrote.
                # No guess: a number in a URL may be another field than the primary key.
                yield "", urlsplit(value).path.rstrip("/").rpartition("/")[2]
    if response.body is not None:
        with suppress(ValueError, RecursionError):  # It may be packed by a codec.
            document = json.loads(response.body)
            if isinstance(document, dict) and _may_be_id(document.get("id")):
                # An action "refund" may answer with its order. Its description, "Order, refund", names no model.
                yield describe_request(key).lower() if key.response_status == 201 else "", str(document["id"])


def _may_be_id(value: Any) -> bool:
    return isinstance(value, int | str) and not isinstance(value, bool) and bool(_AN_ID.fullmatch(str(value)))


def _find_row(key: Any, site: AdminSite, request: HttpRequest, name: str, value: str) -> Reference | None:
    """Return the row that has this primary key. A number needs the name of its model too.

    The request has written to the database of its key. In another one, or in another schema, the same number is
    another row.
    """
    definition = registry.get(key.operation or "")
    code = definition.function.__module__ if definition else endpoint_of(key.scope).partition(":")[0]
    app = apps.get_containing_app_config(code)
    for model in app.get_models() if app else ():
        meta = model._meta
        is_named = re.sub(r"[ _]", "", name) == meta.model_name and not have_tenants_schemas()
        may_be_it = is_named or isinstance(meta.pk, UUIDField)
        databases = (router.db_for_read(model), router.db_for_write(model))  # The first one may be a replica.
        is_there = may_be_it and key._state.db in databases
        if is_there and (found := _open_row(site, request, model, value)):
            return found
    return None


def _open_row(
    site: AdminSite, request: HttpRequest, model: Any, pk: str, is_meant: Callable[[Any], bool] = lambda _row: True
) -> Reference | None:
    """Return the page of a row. None unless this person may see both the model and the row."""
    if not site.is_registered(model):
        return None
    model_admin: Any = site.get_model_admin(model)
    if not model_admin.has_view_permission(request):
        return None  # Its get_queryset() may rely on what only those with the permission have, such as a branch.
    try:
        with transaction.atomic(router.db_for_read(model)):
            row = model_admin.get_object(request, pk)
    except DatabaseFailure as error:
        if not is_missing(error):
            raise
        return None  # The table is in the schemas of tenants, and not in this one.
    if row is None or not model_admin.has_view_permission(request, row) or not is_meant(row):
        return None
    meta = model._meta
    url = reverse(f"admin:{meta.app_label}_{meta.model_name}_change", args=[row.pk], current_app=site.name)
    return Reference(str(meta.verbose_name), str(row), url)
