"""Each policy on a plain view and on one of the REST framework."""

import os
import zlib
from datetime import timedelta
from importlib import import_module
from importlib.util import find_spec

from django.http import JsonResponse
from django.urls import path
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import BodyCodec, FingerprintRules, IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view

from .effects import note
from .operations import pay


def tenant(request):
    return request.headers["Tenant"]


def build_webhook_policy(hook=None):
    """Return the policy of a webhook as the manual of this version has it."""
    if not find_spec("django_idempotency.webhooks"):
        return IdempotencyPolicy(scope=lambda request: "bank")
    signed = {"verify": lambda request: True} if hasattr(IdempotencyPolicy, "verify") else {}
    return import_module("django_idempotency.webhooks").webhook_policy("bank", hook=hook, **signed)


POLICIES = {
    "default": IdempotencyPolicy(),
    "scoped": IdempotencyPolicy(scope=tenant),
    "packed": IdempotencyPolicy(body_codec=BodyCodec(pack=zlib.compress, unpack=zlib.decompress)),
    "selective": IdempotencyPolicy(fingerprint=FingerprintRules(exclude=["sent_at"], headers=["Tenant"])),
    "impatient": IdempotencyPolicy(max_wait=timedelta(milliseconds=200)),
    "leased": IdempotencyPolicy(mode=IdempotencyMode.LEASED),
    "phased": IdempotencyPolicy(mode=IdempotencyMode.PHASED),
    "phased_scoped": IdempotencyPolicy(mode=IdempotencyMode.PHASED, scope=tenant),
    "webhook": build_webhook_policy(),
    "subscription": build_webhook_policy(hook=tenant),
}

# A deployment gives these views the mode AT_MOST_ONCE, while other workers still serve them in the earlier one.
for earlier in IdempotencyMode.ATOMIC, IdempotencyMode.LEASED, IdempotencyMode.PHASED:
    mode = earlier if "SHOP_EARLIER_MODES" in os.environ else getattr(IdempotencyMode, "AT_MOST_ONCE", earlier)
    POLICIES[f"was_{earlier.value}"] = IdempotencyPolicy(mode=mode, max_wait=timedelta(milliseconds=200))


def serve(request, policy, respond):
    intent = request.headers["Idempotency-Key"]
    if policy.mode is IdempotencyMode.PHASED:
        answer = pay(intent=intent)
        return respond(answer.data, status=answer.status)
    order = note(intent, "run")
    status = 402 if "refuse" in request.GET else int(request.GET.get("status", 201))
    return respond({"order": order, "for": "Zoë"}, status=status, headers={"Location": f"/orders/{order}/"})


def views(name, policy):
    def plain(request, **arguments):
        return serve(request, policy, JsonResponse)

    class Drf(IdempotencyMixin, APIView):
        idempotency_policy = policy

        def post(self, request, **arguments):
            return serve(request, policy, Response)

    # The name of a view is part of the scope of its keys.
    plain.__name__ = plain.__qualname__ = f"plain_{name}"
    Drf.__name__ = Drf.__qualname__ = f"drf_{name}"
    return {"plain": idempotent_view(policy)(plain), "drf": Drf.as_view()}


class TokenUser:
    """A user without a row, as stateless tokens have."""

    pk, is_authenticated = 7, True


class WithToken(IdempotencyMixin, APIView):
    def perform_authentication(self, request):
        request.user = TokenUser()

    def post(self, request):
        return serve(request, POLICIES["default"], Response)


urlpatterns = [path("token/", WithToken.as_view())] + [
    path(f"{kind}/{name}/{arguments}", view)
    for name, policy in POLICIES.items()
    for kind, view in views(name, policy).items()
    for arguments in ("", "<int:number>/<str:word>/<uuid:account>/")
]
