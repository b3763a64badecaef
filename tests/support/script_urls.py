"""A page with the script of docs/how-to/clients.md, as it is printed there, and the API that it orders from."""

from __future__ import annotations

import os
from uuid import uuid4

from django.contrib.auth.models import Group
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.static import serve
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin

from .recipes import find_recipe

PAGE = """<!doctype html><title>Cart</title>
<script type="importmap">{"imports": {"ky": "/ky/distribution/index.js"}}</script>
"""


class Orders(IdempotencyMixin, APIView):
    """Each order is a group. With the cookie ``refusal``, the view refuses with that status."""

    authentication_classes = permission_classes = ()
    idempotency_policy = IdempotencyPolicy(scope=lambda request: "ann", methods=["POST", "PUT", "PATCH", "DELETE"])

    def post(self, request):
        if refusal := request.COOKIES.get("refusal"):
            return Response({"detail": "No."}, status=int(refusal))
        return Response({"order": Group.objects.create(name=uuid4().hex).pk}, status=201)

    put = patch = delete = post


@csrf_exempt
def gateway(request):
    """Send the status of the cookie ``instead`` in place of the next response, after the view has run."""
    response = Orders.as_view()(request)
    if instead := request.COOKIES.get("instead"):
        response = HttpResponse(status=int(instead), headers={"Location": "/cart/"})
        response.delete_cookie("instead")
    return response


def script(request):
    code = find_recipe("clients.md", "export async function send", language="js")
    return HttpResponse(code, content_type="text/javascript")


urlpatterns = [
    path("cart/", lambda request: HttpResponse(PAGE)),
    path("orders/", gateway),
    path("send.js", script),
    path("ky/<path:path>", serve, {"document_root": os.environ.get("KY_FOLDER")}),
]
