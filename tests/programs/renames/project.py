"""A project that starts, runs its checks, and gets some visits. It prints a ``Report`` as JSON."""

import io
import json
import traceback
from collections.abc import Callable
from pathlib import Path
from uuid import uuid4

import django
from django import forms
from django.conf import settings
from django.contrib.auth import authenticate, user_login_failed
from django.core.exceptions import PermissionDenied
from django.core.management import call_command
from django.db import connection, transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import redirect, render
from django.test import Client
from django.urls import path

import django_idempotency

APPS = ("admin", "auth", "contenttypes", "sessions")
DATABASE = {
    "ENGINE": "django.db.backends.sqlite3",
    "NAME": ":memory:",
    "ATOMIC_REQUESTS": True,
    "OPTIONS": {"transaction_mode": "IMMEDIATE"},
}
FORM = "application/x-www-form-urlencoded"

errors: dict[str, str] = {}
other_errors: dict[str, str] = {}
urlpatterns: list[object] = []


def start() -> None:
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": DATABASE},
        IDEMPOTENCY={"COUNTS": False},
        INSTALLED_APPS=[*(f"django.contrib.{name}" for name in APPS), "rest_framework", "django_idempotency"],
        LOGGING={"version": 1, "handlers": {"no": {"class": "logging.NullHandler"}}, "root": {"handlers": ["no"]}},
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        ROOT_URLCONF=__name__,
        SECRET_KEY="not secret",
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "OPTIONS": {"loaders": [("django.template.loaders.locmem.Loader", {"form": "{{ form.errors }}"})]},
            }
        ],
    )
    django.setup()
    add_views()


class Order(forms.Form):
    amount = forms.IntegerField()


def add_views() -> None:
    from rest_framework.request import Request
    from rest_framework.response import Response
    from rest_framework.views import APIView

    from django_idempotency.drf import IdempotencyMixin
    from django_idempotency.http import idempotent_view

    class Payments(IdempotencyMixin, APIView):
        idempotency_policy = django_idempotency.IdempotencyPolicy(scope=name_caller)

        def post(self, request: Request) -> Response:
            return Response({"id": add_row("payment")}, status=201)

    @transaction.non_atomic_requests
    def exempt(request: HttpRequest) -> HttpResponse:
        return JsonResponse({"in_transaction": connection.in_atomic_block})

    @transaction.non_atomic_requests
    @idempotent_view(scope=name_caller, rollback_on_exception=True)
    def login(request: HttpRequest) -> HttpResponse:
        authenticate(request, username="nobody", password="wrong")
        raise PermissionDenied

    @idempotent_view(scope=name_caller)
    def order(request: HttpRequest) -> HttpResponse:
        form = Order(request.POST)
        return redirect("/thanks/") if form.is_valid() else render(request, "form", {"form": form})

    user_login_failed.connect(lambda **_: add_row("failure"), weak=False)
    urlpatterns.extend(path(f"{view.__name__}/", view) for view in (exempt, login, order))
    urlpatterns.append(path("payments/", Payments.as_view()))


def name_caller(request: object) -> str:
    return "caller"


def add_row(kind: str) -> int:
    from django.contrib.auth.models import Group

    return Group.objects.create(name=f"{kind} {uuid4()}").pk


def post_with_one_key(address: str, content_type: str, *bodies: str) -> list[int]:
    client = Client(headers={"Idempotency-Key": str(uuid4())})
    return [client.post(address, body, content_type).status_code for body in bodies]


def count_failed_logins() -> int:
    from django.contrib.auth.models import Group

    post_with_one_key("/login/", FORM, "")
    return Group.objects.filter(name__startswith="failure").count()


VISITS: dict[str, Callable[[], object]] = {
    "another body": lambda: post_with_one_key("/payments/", "application/json", '{"amount": 1}', '{"amount": 2}'),
    "exempt view": lambda: Client().post("/exempt/").json(),
    "failed logins": count_failed_logins,
    "corrected form": lambda: post_with_one_key("/order/", FORM, "amount=x", "amount=1"),
}


def attempt(step: str, call: Callable[[], object]) -> object:
    try:
        return call()
    except Exception as error:  # noqa: BLE001 - It is reported.
        raised_in = Path(traceback.extract_tb(error.__traceback__)[-1].filename)
        is_ours = raised_in.is_relative_to(Path(django_idempotency.__file__).parent)
        (errors if is_ours else other_errors)[step] = repr(error)
        return None


def main() -> None:
    answers = {}
    attempt("start", start)
    if not errors and not other_errors:
        attempt("check", lambda: call_command("check", tags=["idempotency"], stdout=io.StringIO()))
        attempt("migrate", lambda: call_command("migrate", verbosity=0))
        answers = {step: answer for step, visit in VISITS.items() if (answer := attempt(step, visit)) is not None}
    print(json.dumps({"errors": errors, "other_errors": other_errors, "answers": answers}))


if __name__ == "__main__":
    main()
