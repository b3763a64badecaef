"""A view whose worker is killed in its first attempt at a request. The query says when."""

import os
import signal
from pathlib import Path

from django.contrib.auth.models import Group
from django.http import HttpResponse
from django.urls import path
from django.utils.crypto import get_random_string
from django.views.decorators.csrf import csrf_exempt

from django_idempotency import IdempotencyMode
from django_idempotency.http import idempotent_view


def die_once(request, moment):
    if request.is_first and request.GET["die"] == moment:
        os.kill(os.getpid(), signal.SIGKILL)


@idempotent_view(scope=lambda request: "anybody", mode=IdempotencyMode.ATOMIC, required=False)
def found(request):
    group = Group.objects.create(name=request.body[:5].decode() + get_random_string(12))
    die_once(request, "before-commit")
    return HttpResponse(group.name, status=201)


@csrf_exempt
def arrive(request):
    with Path(os.environ["ARRIVALS"]).open("a") as arrivals:
        request.is_first = arrivals.tell() == 0
        arrivals.write(f"{os.getppid()}\n")
    response = found(request)
    die_once(request, "after-commit")
    return response


urlpatterns = [path("api/", arrive), path("other/", arrive)]
