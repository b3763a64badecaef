from uuid import uuid4

from celery import Celery
from django.contrib.auth.models import Group
from django.contrib.auth.views import LogoutView
from django.core.mail import send_mail
from django.db import IntegrityError, transaction
from django.http import HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import include, path
from rest_framework.exceptions import PermissionDenied
from rest_framework.permissions import IsAuthenticated
from rest_framework.response import Response
from rest_framework.viewsets import ViewSet

from django_idempotency import Decision, OutcomeRules
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body, from_form
from django_idempotency.signatures import GitHubSignature
from django_idempotency.urls import protect

seen = []

app = Celery(broker="memory://localhost/", task_always_eager=True, fixups=[])


@app.task
def notify():
    follow_up.delay()


@app.task
def follow_up(): ...


def create_row():
    return {"id": Group.objects.create(name=uuid4()).pk}


def ship(): ...


class Orders(ViewSet):
    permission_classes = (IsAuthenticated,)

    def create(self, request):
        return Response(create_row(), status=201)

    counted = checked = destroy = create

    def upload(self, request):
        return Response({"text": request.FILES["file"].read()})

    def decline(self, request):
        return Response(status=402)

    def invalid(self, request):
        return Response(status=400)

    def durable(self, request):
        with transaction.atomic(durable=True):
            return Response(create_row())

    def pin(self, request):
        transaction.on_commit(notify.delay)
        create_row()
        return Response(status=200 if request.data.get("pin") else 403)

    def raised(self, request):
        create_row()
        raise PermissionDenied

    def rolled_back(self, request):
        Group.objects.filter(name="nobody").update(name="somebody")
        with transaction.atomic():
            self.raised(request)

    def early(self, request):
        notify.delay()
        (notify.si() | notify.si()).delay()
        return Response()

    def timely(self, request):
        transaction.on_commit(notify.delay)
        follow_up.apply()
        return Response()

    def unique(self, request):
        return Response({"id": Group.objects.create(name="unique").pk})

    def caught(self, request):
        try:
            return self.unique(request)
        except IntegrityError:
            return Response({"id": Group.objects.get().pk})

    def shipping(self, request):
        try:
            ship()
        except ConnectionError:
            return Response(status=502)
        return Response()

    def outage(self, request):
        return Response(create_row(), status=502)

    def deactivate(self, request):
        request.user.is_active = False
        request.user.save()
        return Response()


@idempotent_view
async def echo(request):
    return JsonResponse({"body": request.body.decode()})


@idempotent_view(key=from_form)
def form(request):
    return JsonResponse({})


@idempotent_view(outcomes=OutcomeRules(by_status={403: Decision.SEAL}))
def kept_pin(request):
    return JsonResponse(create_row(), status=403)


@idempotent_view(outcomes=OutcomeRules(by_status={502: Decision.SEAL}))
def kept_outage(request):
    return JsonResponse(create_row(), status=502)


signature = GitHubSignature("rehearsed")


@idempotent_view(key=from_body("id"), verify=signature)
def webhook(request):
    return JsonResponse({})


def remove(request):
    get_object_or_404(Group).delete()
    return HttpResponse(status=204)


def excluded(request):
    return JsonResponse({})


def in_transaction(get_response):
    return transaction.atomic(get_response)


def contact(request):
    return JsonResponse({})


def unprotected(request):
    send_mail("Thanks", "", None, ["customer@example.com"])
    return JsonResponse(create_row())


def visit(request):
    seen.append((request.headers.get("Idempotency-Key"), request.COOKIES.get("visits"), request.body))
    response = JsonResponse({})
    response.set_cookie("visits", len(seen))
    return response


ACTIONS = ["create", "counted", "checked", "upload", "decline", "invalid", "durable", "deactivate"]
ACTIONS += ["pin", "raised", "rolled_back", "early", "timely", "unique", "caught", "shipping", "outage"]
api = [path(action, Orders.as_view({"post": action, "delete": "destroy"})) for action in ACTIONS]
urlpatterns = [
    path("", protect(include([*api, path("contact", contact)]), mode="atomic")),
    *protect(
        [path("logout", LogoutView.as_view(next_page="/")), path("excluded", excluded)],
        mode="atomic",
        exclude=[excluded],
    ),
    *(path(view.__name__, view) for view in (echo, form, unprotected, visit, kept_pin, kept_outage, remove, webhook)),
]
