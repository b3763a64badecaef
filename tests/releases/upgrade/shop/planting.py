"""From format 7 on: each interface gets a PIN, and answers with a token of its own."""

import hashlib
import socket
import sys
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from unittest.mock import patch
from uuid import uuid4

from celery import Celery
from django.http import JsonResponse
from django.urls import path
from kombu.exceptions import OperationalError
from ninja import NinjaAPI
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import GenericViewSet

from django_idempotency import IdempotencyMode
from django_idempotency.drf import IdempotencyMixin, PreconditionMixin
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body, from_form
from django_idempotency.ninja import idempotent
from django_idempotency.operations import operation
from django_idempotency.tasks import IdempotentTask
from django_idempotency.webhooks import webhook_policy

from .effects import note
from .reserved import Order

tokens: dict[str, str] = {}
"""By the name of the interface."""

app = Celery(fixups=[], set_as_current=False)
api = NinjaAPI(auth=lambda request: request.user)


def issue(interface):
    note(interface, "run")
    tokens[interface] = f"token-{uuid4().hex}"
    return tokens[interface]


def respond(interface, status=201, response_class=JsonResponse):
    token = issue(interface)
    return response_class({"token": token}, status=status, headers={"Location": f"/reset/{token}/"})


class Drf(IdempotencyMixin, APIView):
    def post(self, request):
        return respond("drf", response_class=Response)


class Conditional(IdempotencyMixin, PreconditionMixin, GenericViewSet):
    queryset = Order.objects.all()

    def partial_update(self, request, pk):
        self.get_object()
        return respond("conditional", response_class=Response)


@idempotent_view()
def plain(request):
    return respond("plain")


@api.post("/")
@idempotent()
def ninja(request):
    return {"token": issue("ninja")}


@idempotent_view(key=from_form)
def form(request):
    return respond("form", status=302)


@idempotent_view(webhook_policy("bank", key=from_body("id"), verify=lambda request: True))
def webhook(request):
    return respond("webhook")


@idempotent_view()
def picky(request):
    """Writes, and then refuses unless the query says otherwise."""
    return respond(request.GET["as"], status=int(request.GET["status"]))


@operation("shop.issue")
def issue_by_operation(op):
    token = op.phase("issue", lambda: issue("operation"))
    return op.finish(lambda: {"token": token})


@idempotent_view(mode=IdempotencyMode.PHASED)
def phased(request):
    answer = issue_by_operation()
    return JsonResponse(answer.data, status=answer.status)


@app.task(shared=False)
def mail(token): ...


@idempotent_view()
def mailing(request):
    with suppress(OperationalError):  # Up to format 7, the message is not held.
        mail.apply_async([issue("held message")], retry=False)
    return JsonResponse({}, status=201)


@once(key=lambda **_: "function")
def function(pin):
    return issue("function")


@app.task(base=IdempotentTask, shared=False)
@once(key=lambda **_: "task")
def task(pin):
    return issue("task")


urlpatterns = [
    path("drf/", Drf.as_view()),
    path("conditional/<int:pk>/", Conditional.as_view({"patch": "partial_update"})),
    path("ninja/", api.urls),
    *(path(f"{view.__name__}/", view) for view in (plain, form, webhook, picky, phased, mailing)),
]


def plant(client, pin):
    """Use each interface. Return the tokens, the statuses, and each hash that anybody with the PIN could compute."""
    hashes: set[str] = set()
    watched = _watch_sha256(pin, hashes)
    with ExitStack() as patches, socket.socket() as broker:
        for name, module in list(sys.modules.items()):
            if name.startswith("django_idempotency."):
                for attribute, value in {"sha256": watched, "hashlib": SimpleNamespace(sha256=watched)}.items():
                    if attribute in vars(module):
                        patches.enter_context(patch.object(module, attribute, value))
        broker.bind(("127.0.0.1", 0))  # It does not listen, so the broker is down.
        app.conf.broker_url = f"amqp://127.0.0.1:{broker.getsockname()[1]}"
        app.conf.broker_transport_options = {"max_retries": 0}
        statuses = _send_requests(client, pin)
        function(pin)
        task.apply([pin], throw=True)
    return {"tokens": tokens, "statuses": statuses, "hashes": sorted(hashes)}


def _send_requests(client, pin):
    def send(key, path, method=client.post, **headers):
        return method(path, {"id": "event", "pin": pin}, "application/json", headers={"Idempotency-Key": key} | headers)

    responses = {name: send(name, f"/{name}/") for name in ("drf", "plain", "ninja", "webhook", "phased", "mailing")}
    responses |= {
        "form": client.post("/form/", {"_idempotency_key": "form", "pin": pin}),
        "conditional": send("conditional", "/conditional/1/", client.patch, if_match='"1"'),
        "refusal": send("refused", "/picky/?as=refusal&status=400"),
        "refused correction": send("refused", "/picky/?as=refused+correction&status=400"),
        "corrected refusal": send("corrected", "/picky/?as=corrected+refusal&status=400"),
        "correction": send("corrected", "/picky/?as=correction&status=201"),
    }
    return {name: response.status_code for name, response in responses.items()}


def _watch_sha256(pin, hashes):
    """Return a ``sha256`` that collects the hashes of the PIN, and the hashes of those."""

    class Watched:
        def __init__(self, data=b""):
            self.data = bytes(data)

        def update(self, data):
            self.data += data

        def digest(self):
            digest = hashlib.sha256(self.data).digest()
            known = [pin.encode(), *map(str.encode, hashes), *map(bytes.fromhex, hashes)]
            if any(each in self.data for each in known):
                hashes.add(digest.hex())
            return digest

        def hexdigest(self):
            return self.digest().hex()

    return Watched
