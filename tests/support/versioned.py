"""Models that exist for one test, and views with preconditions for them."""

import pytest
from concurrency import fields as concurrency_fields
from django.contrib.auth.models import User
from django.db import connection, models
from django.db.models.signals import post_migrate
from django.test.utils import isolate_apps
from rest_framework.decorators import action
from rest_framework.response import Response
from rest_framework.routers import SimpleRouter
from rest_framework.serializers import ModelSerializer
from rest_framework.viewsets import ModelViewSet

from django_idempotency.drf import IdempotencyMixin, PreconditionMixin

from .accounts import serve

__all__ = [
    "action_that",
    "assert_each_tag_passes_once",
    "concurrency_fields",
    "make_model",
    "save",
    "serializer_of",
    "serve_model",
]

# django-concurrency would create triggers after other tests, when the tables of these tests are gone.
post_migrate.disconnect(dispatch_uid="post_syncdb_concurrency_handler")


def serializer_of(model):
    meta = type("Meta", (), {"model": model, "fields": ["name", "note", "version"]})
    return type("Serializer", (ModelSerializer,), {"Meta": meta})


@pytest.fixture
def make_model(committed):
    def make(name="Order", base=models.Model, **attributes):
        if base is models.Model:
            texts = {each: models.CharField(max_length=20, default="old") for each in ("name", "note")}
            attributes = {**texts, "version": models.PositiveIntegerField(default=1), **attributes}
        meta = type("Meta", (), {"app_label": "versioned"})
        made.append(type(name, (base,), {"__module__": __name__, "Meta": meta, **attributes}))
        with connection.schema_editor() as editor:
            editor.create_model(made[-1])
        return made[-1]

    made = []
    with isolate_apps():
        yield make
    with connection.schema_editor() as editor:
        for model in reversed(made):
            editor.delete_model(model)


@pytest.fixture(params=[(), (IdempotencyMixin,)], ids=["alone", "keyed"])
def serve_model(request, settings):
    def serve_model(model, **attributes):
        attributes = {"queryset": model.objects.all(), "serializer_class": serializer_of(model), **attributes}
        router = SimpleRouter()
        router.register(
            "accounts", type("Orders", (*request.param, PreconditionMixin, ModelViewSet), attributes), "order"
        )
        return serve(settings, User(pk=1), router.urls)

    settings.IDEMPOTENCY = {"METHODS": ["POST", "PUT", "PATCH", "DELETE"]}
    return serve_model


def save(view, order):
    order.save()


def action_that(change=save, **options):
    """Return the extra action ``ship``, which sets a note on the order and then calls ``change``."""

    @action(detail=True, methods=["post"], **options)
    def ship(view, request, pk):
        order = view.get_object()
        order.note = "shipped"
        result = change(view, order)
        return result if isinstance(result, Response) else Response(view.get_serializer(order).data)

    return ship


def assert_each_tag_passes_once(send, order):
    """Change the order twice, each time with the tag of the last response."""
    tag = send("get", order.pk)["ETag"]
    for name in "ab":
        response = send("patch", order.pk, {"name": name}, key=name, if_match=tag)
        assert (response.status_code, send("patch", order.pk, key="stale", if_match=tag).status_code) == (200, 412)
        order.refresh_from_db()
        tag = response["ETag"]
        assert (order.name, tag, response.json()["version"]) == (name, f'"{order.version}"', order.version)
