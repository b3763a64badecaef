"""The web process. For each line of JSON on its input, it calls a function of this module, and prints the result."""

import json
import sys
import traceback
from datetime import timedelta
from functools import partial
from pathlib import Path

import django
import redis
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from django.db.models import F
from django.http import JsonResponse
from django.test import RequestFactory
from django.utils import timezone

django.setup()

from django.contrib.sessions.models import Session  # noqa: E402
from django_q.conf import Conf  # noqa: E402
from django_q.models import OrmQ  # noqa: E402

from django_idempotency.failpoints import arm  # noqa: E402, F401 - a test calls it
from django_idempotency.http import idempotent_view  # noqa: E402
from django_idempotency.models import StagedTask  # noqa: E402
from django_idempotency.operations import operation  # noqa: E402

from .ways import OTHERS, STARTS, WAITS, mend_tasks_redis  # noqa: E402, F401 - a test calls it

try:
    from django_idempotency.outbox.sending_staged import send_due
except ModuleNotFoundError:  # This file also runs with the package of 3.0.0.
    from django_idempotency.outbox.sending import send_due

WAYS = STARTS | WAITS | OTHERS
LINK = Path(settings.GIVEN["link"])
"""This process reaches Redis by a link to its socket, so that an outage does not end the workers."""


class OutOfStock(Exception):
    pass


def cut_off_redis():
    with redis.Redis.from_url(f"unix://{LINK}") as server:
        clients = server.client_list()
        LINK.rename(LINK.with_suffix(".away"))
        for client in clients:
            if client["name"] == "web":
                server.client_kill_filter(_id=client["id"])


def place_order(way, order, *, writes=True, in_hook=False, outage=False, fails=False):
    if writes:
        Session.objects.create(pk=order, expire_date=timezone.now())
    result = transaction.on_commit(partial(WAYS[way], order)) if in_hook else WAYS[way](order)
    if outage:
        cut_off_redis()
    if fails:
        raise OutOfStock
    return json.loads(json.dumps(result, default=repr))


@operation("shop.order")
def order_in_phase(op, *, way, order, options):
    result = op.phase("order", partial(place_order, way, order, **options))
    return op.finish(lambda: {"result": result}, status=201)


def post(way, order, *, mode="atomic", status=201, **options):
    @idempotent_view(scope=lambda request: "ann", endpoint=f"shop.{mode}", mode=mode)
    def view(request):
        if mode == "phased":
            return JsonResponse(order_in_phase(way=way, order=order, options=options).data, status=status)
        return JsonResponse({"result": place_order(way, order, **options)}, status=status)

    Conf.ORM = None
    try:
        response = view(RequestFactory().post("/", headers={"Idempotency-Key": f'"{order}"'}))
    except OutOfStock:
        return {"status": 500}
    return {"status": response.status_code, "replayed": "Idempotent-Replayed" in response} | json.loads(
        response.content
    )


def end_outage():
    LINK.with_suffix(".away").rename(LINK)


def sweep(seconds_later=600):
    StagedTask.objects.update(due_at=F("due_at") - timedelta(seconds=seconds_later))
    return send_due("default")


def list_rows():
    return list(StagedTask.objects.values_list("kind", flat=True))


def forget_rows():
    StagedTask.objects.all().delete()


def count_in_database(order):
    return OrmQ.objects.filter(key=order).count()


def migrate():
    call_command("migrate", verbosity=0)


if __name__ == "__main__":
    for line in sys.stdin:
        name, args, kwargs = json.loads(line)
        try:
            answer = {"result": globals()[name](*args, **kwargs)}
        except Exception:  # noqa: BLE001 - the test fails with it
            answer = {"error": traceback.format_exc()}
        print(json.dumps(answer), flush=True)
