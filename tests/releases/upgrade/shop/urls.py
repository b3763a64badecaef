"""Each policy on a plain view and on one of the REST framework."""

import zlib
from datetime import timedelta
from typing import Any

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


POLICIES: dict[str, dict[str, Any]] = {
    "default": {},
    "scoped": {"scope": tenant},
    "packed": {"body_codec": BodyCodec(pack=zlib.compress, unpack=zlib.decompress)},
    "selective": {"fingerprint": FingerprintRules(exclude=["sent_at"], headers=["Tenant"])},
    "impatient": {"max_wait": timedelta(milliseconds=200)},
    "leased": {"mode": IdempotencyMode.LEASED},
    "phased": {"mode": IdempotencyMode.PHASED},
    "phased_scoped": {"mode": IdempotencyMode.PHASED, "scope": tenant},
}


def serve(request, fields, respond):
    intent = request.headers["Idempotency-Key"]
    if fields.get("mode") is IdempotencyMode.PHASED:
        answer = pay(intent=intent)
        return respond(answer.data, status=answer.status)
    order = note(intent, "run")
    status = 402 if "refuse" in request.GET else 201
    return respond({"order": order, "for": "Zoë"}, status=status, headers={"Location": f"/orders/{order}/"})


def views(name, fields):
    def plain(request, **arguments):
        return serve(request, fields, JsonResponse)

    class Drf(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(**fields)

        def post(self, request, **arguments):
            return serve(request, fields, Response)

    # The name of a view is part of the scope of its keys.
    plain.__name__ = plain.__qualname__ = f"plain_{name}"
    Drf.__name__ = Drf.__qualname__ = f"drf_{name}"
    return {"plain": idempotent_view(**fields)(plain), "drf": Drf.as_view()}


class TokenUser:
    """A user without a row, as stateless tokens have."""

    pk, is_authenticated = 7, True


class WithToken(IdempotencyMixin, APIView):
    def perform_authentication(self, request):
        request.user = TokenUser()

    def post(self, request):
        return serve(request, {}, Response)


urlpatterns = [path("token/", WithToken.as_view())] + [
    path(f"{kind}/{name}/{arguments}", view)
    for name, fields in POLICIES.items()
    for kind, view in views(name, fields).items()
    for arguments in ("", "<int:number>/<str:word>/<uuid:account>/")
]
