"""Serializers, actions and checks for the models that the fixture ``make_model`` makes."""

from concurrency import fields as concurrency_fields  # noqa: F401 - tests take it from here, for the line below
from django.contrib.auth.models import User
from django.db import connection
from django.db.models.signals import post_migrate
from rest_framework.decorators import action
from rest_framework.response import Response
from rest_framework.routers import SimpleRouter
from rest_framework.serializers import ModelSerializer
from rest_framework.viewsets import ModelViewSet

from django_idempotency.drf import PreconditionMixin

from .accounts import serve

# django-concurrency would create triggers after other tests, when the tables of these tests are gone.
post_migrate.disconnect(dispatch_uid="post_syncdb_concurrency_handler")


def serializer_of(model):
    meta = type("Meta", (), {"model": model, "fields": ["name", "note", "version"]})
    return type("Serializer", (ModelSerializer,), {"Meta": meta})


def prepare_serving(settings, mixins):
    """Return a function that serves a model in a viewset with preconditions and these mixins."""

    def serve_model(model, *, has_preconditions=True, **attributes):
        attributes = {"queryset": model.objects.all(), "serializer_class": serializer_of(model), **attributes}
        router = SimpleRouter()
        bases = (*mixins, PreconditionMixin, ModelViewSet) if has_preconditions else (*mixins, ModelViewSet)
        router.register("accounts", type("Orders", bases, attributes), "order")
        return serve(settings, User(pk=1), router.urls)

    settings.IDEMPOTENCY = {"METHODS": ["POST", "PUT", "PATCH", "DELETE"]}
    return serve_model


def set_isolation(level):
    if connection.vendor == "mysql":
        connection.settings_dict = {**connection.settings_dict, "OPTIONS": {**connection.settings_dict["OPTIONS"]}}
        connection.settings_dict["OPTIONS"]["isolation_level"] = level
    elif connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute(f"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL {level}")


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


def version_in(response):
    """Return the version that the tag of a response names."""
    return int(response["ETag"].strip('"').split("-")[0])


def assert_each_tag_passes_once(send, order):
    """Change the order twice, each time with the tag of the last response."""
    tag = send("get", order.pk)["ETag"]
    for name in "ab":
        response = send("patch", order.pk, {"name": name}, key=name, if_match=tag)
        assert (response.status_code, send("patch", order.pk, key="stale", if_match=tag).status_code) == (200, 412)
        order.refresh_from_db()
        tag = response["ETag"]
        assert (order.name, version_in(response), response.json()["version"]) == (name, order.version, order.version)


def stored(model):
    return model.objects.using("default").values_list("name", "note", "version").get()
