"""``PreconditionMixin`` with replicas, inheritance, and models that raise their version themselves."""

from uuid import uuid4

import pytest
from django.db import models
from rest_framework.response import Response

from tests.support.sites.versioned import assert_each_tag_passes_once, serializer_of

pytestmark = pytest.mark.wide


@pytest.mark.parametrize("lookup", ["queryset", "get_object"])
def test_a_lagging_replica_neither_admits_a_stale_write_nor_spoils_a_current_one(replicated, serve_model, lookup):
    own = {"queryset": None, "get_object": lambda _: replicated.objects.get()}
    send = serve_model(replicated, **(own if lookup == "get_object" else {}))
    assert [send("patch", 1, {"name": key}, key=key, if_match='"1"').status_code for key in "abc"] == [200, 412, 412]
    assert send("patch", 1, {"note": "d"}, if_match='"2"').status_code == 200
    assert replicated.objects.using("default").values_list("name", "note", "version").get() == ("a", "d", 3)


def test_an_object_that_the_replica_lacks_can_be_changed(replicated, serve_model):
    replicated.objects.create(pk=2)
    send = serve_model(replicated, get_queryset=lambda _: replicated.objects.all())
    assert (send("get", 2).status_code, send("patch", 2, if_match='"1"').status_code) == (404, 200)


def test_a_handler_that_saves_the_copy_of_a_replica_cannot_bring_an_old_version_back(replicated, serve_model):
    send = serve_model(replicated, update=lambda *_, **__: Response(replicated.objects.get().save()))
    assert [send("put", 1, key=key, if_match='"1"').status_code for key in "ab"] == [200, 412]


def test_an_instance_keeps_what_the_project_has_set_on_it(make_model, serve_model):
    order = make_model().objects.create()
    order.note = "unsaved"
    send = serve_model(type(order), get_object=lambda _: order)
    assert send("patch", order.pk, if_match='"1"').json() == {"name": "new", "note": "unsaved", "version": 2}


@pytest.mark.parametrize("place", ["instance", "database"])
def test_a_model_may_raise_its_version_itself(make_model, serve_model, place):
    def save(order, **kwargs):
        if place == "instance":
            order.version += 1
        models.Model.save(order, **kwargs)
        if place == "database":
            model.objects.update(version=models.F("version") + 1)

    model = make_model(save=save)
    assert_each_tag_passes_once(serve_model(model), model.objects.create())


def test_a_child_model_uses_the_version_of_its_parent(make_model, serve_model):
    gift = make_model("Gift", make_model())
    assert_each_tag_passes_once(serve_model(gift), gift.objects.create())


@pytest.mark.parametrize("default", [models.NOT_PROVIDED, uuid4], ids=["no default", "default"])
def test_a_put_creates_a_child_only_under_an_id_that_no_parent_has(make_model, serve_model, default):
    order = make_model(id=models.UUIDField(primary_key=True, default=default))
    send = serve_model(make_model("Voucher", make_model("Gift", order)), create_by_put=True)
    taken, free = order.objects.create(pk=uuid4()).pk, uuid4()
    assert [send("put", pk, if_none_match="*").status_code for pk in (taken, free)] == [412, 201]
    assert dict(order.objects.values_list("pk", "name")) == {taken: "old", free: "new"}


def test_a_put_does_not_overwrite_a_parent_that_is_created_after_the_id_was_checked(make_model, serve_model):
    order = make_model()
    gift = make_model("Gift", order)

    class Overtaken(serializer_of(gift)):
        def validate(self, attrs):
            order.objects.create(pk=7)
            return attrs

    send = serve_model(gift, create_by_put=True, serializer_class=Overtaken)
    assert send("put", 7, if_none_match="*").status_code == 412
    assert not order.objects.filter(name="new").exists()
