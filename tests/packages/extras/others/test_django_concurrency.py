"""``PreconditionMixin`` with the version fields of django-concurrency."""

from types import SimpleNamespace

import pytest
from concurrency import fields, triggers
from concurrency.exceptions import RecordModifiedError
from django.apps.registry import Apps
from django.db import connection

from django_idempotency.drf import IdempotencyMixin
from tests.support.repository.recipes import run_recipe
from tests.support.sites.versioned import action_that, assert_each_tag_passes_once, prepare_serving, version_in


@pytest.fixture(params=[(), (IdempotencyMixin,)], ids=["alone", "keyed"])
def serve_model(request, settings):
    return prepare_serving(settings, request.param)


@pytest.mark.parametrize("kind", ["AutoInc", "Integer", "Conditional", "Trigger"])
def test_each_version_field_admits_a_current_write_and_refuses_a_stale_one(make_model, serve_model, kind):
    field = getattr(fields, f"{kind}VersionField")()
    model = make_model(version=field)
    if kind == "Trigger":
        triggers.factory(connection).create(field)
    send = serve_model(model)
    created, order = send("post"), model.objects.get()
    assert version_in(created) == order.version
    assert_each_tag_passes_once(send, order)
    assert kind == "Integer" or order.version == 3
    assert send("delete", order.pk, if_match=f'"{order.version}"').status_code == 204


def test_the_version_rises_although_the_handler_leaves_it_out_of_update_fields(make_model, serve_model):
    def perform_update(view, serializer):
        serializer.instance.name = serializer.validated_data["name"]
        serializer.instance.save(update_fields=["name"])

    model = make_model(version=fields.AutoIncVersionField())
    assert_each_tag_passes_once(serve_model(model, perform_update=perform_update), model.objects.create())


def test_with_the_field_of_the_guide_a_task_and_a_client_cannot_overwrite_each_other(
    make_model, serve_model, monkeypatch
):
    with monkeypatch.context() as patch:  # The app of the guide is not installed.
        patch.setattr(Apps, "get_containing_app_config", lambda *_: SimpleNamespace(label="shop"))
        recipe = run_recipe("preconditions.md", "AutoIncVersionField")
    model = make_model(version=recipe.Order._meta.get_field("version").clone())
    send, of_task = serve_model(model), model.objects.create()
    tag = send("get", of_task.pk)["ETag"]
    of_task.save()
    assert [send("patch", of_task.pk, if_match=each).status_code for each in (tag, '"2"')] == [412, 200]
    with pytest.raises(RecordModifiedError):
        of_task.save()


def test_an_action_raises_a_version_field_once(make_model, serve_model):
    model = make_model(version=fields.AutoIncVersionField())
    path = f"{model.objects.create().pk}/ship"
    send = serve_model(model, ship=action_that())
    assert [send("post", path, key=key, if_match='"1"').status_code for key in "ab"] == [200, 412]
    assert version_in(send("post", path)) == 3
