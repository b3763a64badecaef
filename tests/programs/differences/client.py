"""Make the moves of a program. Each tag that is sent comes from a response, and never from the database."""

import json
from contextlib import nullcontext
from datetime import timedelta

from concurrency.exceptions import RecordModifiedError
from django.contrib.auth.models import User
from django.db import connection, transaction
from rest_framework.test import APIRequestFactory, force_authenticate

from django_idempotency import IdempotencyError
from django_idempotency.models import IdempotencyKey
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.testing.operations import let_time_pass

from . import shop
from .programs import Result

TABLES = [shop.Order, shop.GiftOrder, shop.ConcurrentOrder, shop.Related]
HANDLERS = {"get": "retrieve", "put": "update", "patch": "partial_update", "post": "act"}


def create_tables():
    with connection.schema_editor() as editor:
        for model in TABLES:
            editor.create_model(model)
    for model in (shop.Order, shop.ConcurrentOrder):
        model.objects.create()  # It uses up the id 1, which each program gives to its order.


def begin_again(orders):
    with connection.cursor() as cursor:
        for model in (*reversed(TABLES), IdempotencyKey):
            cursor.execute(f"DELETE FROM {model._meta.db_table}")
    orders.objects.create(pk=1)
    for memory in (shop.calls, shop.timed_out, shop.unfinished):
        memory.clear()


def play(program):
    """Return a result for each move."""
    orders = shop.ORDERS[program.model]
    begin_again(orders)
    results, copies, copy, left_by = [], [], {}, {}
    for number, move in enumerate(program.moves):
        if shop.unfinished:  # Or the result would depend on the speed of the machine.
            let_time_pass("default", timedelta(minutes=20))
        known = {} if move.tag_after is None else copies[move.tag_after]
        status, shown, error = None, {}, None
        if move.kind == "sweep":
            list(sweep("default", limit=99))
        else:
            try:
                response = send(program, number, known)
                status, shown = response.status_code, read(response, program.client_prefers)
            except (IdempotencyError, RecordModifiedError, RuntimeError) as raised:  # Any other ends the run.
                status, error = 500, type(raised).__name__
        copy = copy | shown
        copies.append(copy)
        left_by = {label: left_by.get(label, number) for label in shop.unfinished}
        version, *content = orders.objects.values_list("version", "status", "note").get(pk=1)
        results.append(
            Result(
                status,
                order=tuple(content),
                related=sorted(shop.Related.objects.values_list("note", flat=True)),
                calls=sorted(shop.calls.values()),
                sent=known.get("tag"),
                shown=shown.get("tag"),
                version=version,
                error=error,
                unfinished=[(shop.unfinished[label], first) for label, first in left_by.items()],
            )
        )
    return results


def send(program, number, known):
    move = program.moves[number]
    plan = program.actions.get(move.kind)
    first = number if move.repeats is None else move.repeats
    headers = {"Move": str(number)}
    if known:
        headers["If-Match"] = known["tag"]
    if plan and plan.mode:
        headers["Idempotency-Key"] = str(first)
    data = {"note": f"move {first}"}
    if move.kind == "put":
        data["status"] = known["status"]  # A form sends back all that it was shown.
    method = "post" if plan else move.kind
    request = APIRequestFactory().generic(method, "/", json.dumps(data), "application/json", headers=headers)
    force_authenticate(request, User(pk=1))
    view = shop.build_viewset(program.model, plan).as_view({method: HANDLERS[method]})
    with transaction.atomic() if plan and plan.transaction == "request" else nullcontext():  # as ATOMIC_REQUESTS
        response = view(request, pk=1)
    return response.render() if hasattr(response, "render") else response


def read(response, preference):
    """Return the tag and the status of the order, as far as the response shows them."""
    body = json.loads(response.content) if response.status_code < 300 and response.content else None
    order = (body or {}).get("order", body) or {}
    in_body = f'"{order["version"]}"' if "version" in order else None
    tag = (in_body or response.get("ETag")) if preference == "body" else (response.get("ETag") or in_body)
    return {name: value for name, value in {"tag": tag, "status": order.get("status")}.items() if value}
