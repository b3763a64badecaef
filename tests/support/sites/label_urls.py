"""Views in AT_MOST_ONCE mode that buy a label from a carrier, and save it. None of them refuses a second purchase."""

import http.client
import json
import os

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection
from django.http import HttpResponse, JsonResponse, StreamingHttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency.failpoints import hit_failpoint
from django_idempotency.urls import protect


def buy(shipment):
    """It borrows the failpoints of an operation's call."""
    hit_failpoint("before_call")
    carrier = http.client.HTTPConnection("127.0.0.1", int(os.environ["CARRIER_PORT"]), timeout=30)
    carrier.request("POST", f"/{shipment}")
    label = carrier.getresponse().read().decode()
    carrier.close()
    hit_failpoint("after_call")
    Group.objects.create(name=label)
    hit_failpoint("after_call_stored")
    return label


def shipment_of(request):
    return json.loads(request.body)["shipment"]


class Labels(APIView):
    authentication_classes = permission_classes = throttle_classes = ()

    def post(self, request):
        return Response({"label": buy(request.data["shipment"])}, status=201)


@csrf_exempt
def plain(request):
    return JsonResponse({"label": buy(shipment_of(request))}, status=201)


@csrf_exempt
async def awaiting(request):
    return JsonResponse({"label": await sync_to_async(buy)(shipment_of(request))}, status=201)


@csrf_exempt
def stream(request):
    shipment = shipment_of(request)

    def chunks():
        yield "label: "
        yield buy(shipment)

    return StreamingHttpResponse(chunks(), status=201)


@csrf_exempt
async def async_stream(request):
    shipment = shipment_of(request)

    async def chunks():
        yield "label: "
        yield await sync_to_async(buy)(shipment)

    return StreamingHttpResponse(chunks(), status=201)


@csrf_exempt
def answers(request, status):
    buy(shipment_of(request))
    return HttpResponse(status=status, headers={"Retry-After": "1"})


def by_schema(request):
    return getattr(connection, "schema_name", "public")


POLICY = {"mode": "at_most_once", "scope": by_schema}

urlpatterns = [
    *protect(
        [
            path("rest/", Labels.as_view()),
            path("plain/", plain),
            path("async/", awaiting),
            path("stream/", stream),
            path("async-stream/", async_stream),
            path("answers/<int:status>/", answers),
        ],
        **POLICY,
    ),
    *protect([path("long-stream/", stream)], max_response_bytes=0, **POLICY),
]
