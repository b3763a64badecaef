"""A tag goes stale with any change of its row, and with nothing else."""

import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from uuid import uuid4

import pytest
from django.db import connections, models, transaction
from django.db.models import F
from django.db.models.functions import Now
from rest_framework.response import Response

from django_idempotency.drf import IdempotencyMixin
from tests.support.sites.versioned import action_that, stored

REOPEN = {"name": "new", "note": "open"}


def pay_by_webhook(model):
    order = model.objects.get()
    order.note = "paid"
    order.save()


def as_another_writer(write):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(write).result()
        thread.submit(connections.close_all).result()


def test_a_put_with_the_tag_from_before_a_webhook_does_not_reopen_the_order(model, serve_model):
    send = serve_model(model)
    tag = send("get", 1)["ETag"]
    pay_by_webhook(model)
    assert (send("put", 1, REOPEN, if_match=tag).status_code, stored(model)) == (412, ("old", "paid", 1))
    assert send("put", 1, REOPEN, if_match=send("get", 1)["ETag"]).status_code == 200


@pytest.mark.wide
@pytest.mark.parametrize("source", [("post",), ("patch", 1), ("post", "1/ship")], ids=["create", "patch", "action"])
@pytest.mark.parametrize("change", [("delete", "1"), ("post", "1/ship")], ids=["delete", "action"])
@pytest.mark.parametrize("is_paid", [False, True])
def test_the_tag_of_a_write_serves_until_the_row_changes(make_model, serve_model, source, change, is_paid):
    model = make_model(id=models.IntegerField(primary_key=True, default=1))
    if source != ("post",):
        model.objects.create()
    send = serve_model(model, ship=action_that())
    tag = send(*source, key="first")["ETag"]
    if is_paid:
        model.objects.update(note="paid")
    assert send(*change, if_match=tag).status_code in ([412] if is_paid else [200, 204])


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [(IdempotencyMixin,)], indirect=True)
def test_a_retry_gets_its_replay_although_the_row_has_changed(model, serve_model):
    send = serve_model(model)
    tag = send("get", 1)["ETag"]
    first = send("put", 1, REOPEN, if_match=tag)
    pay_by_webhook(model)
    retry = send("put", 1, REOPEN, if_match=tag)
    assert (retry.status_code, retry["Idempotent-Replayed"], retry["ETag"]) == (200, "true", first["ETag"])
    assert (send("put", 1, REOPEN, key="next", if_match=retry["ETag"]).status_code, stored(model)[1]) == (412, "paid")


@pytest.mark.wide
@pytest.mark.parametrize("form", ['"{}"', f'"{{}}-{"9f" * 16}"', '"{}-of-0123abcd"'])
def test_a_bare_version_and_the_tags_of_0_9_0_compare_only_the_version(model, serve_model, form):
    send = serve_model(model)
    pay_by_webhook(model)
    assert [send("patch", 1, if_match=form.format(version)).status_code for version in (2, 1)] == [412, 200]


@pytest.mark.wide
@pytest.mark.parametrize("form", ["W/{}", '{}-gzip"', '"7", {}'])
def test_a_tag_that_a_proxy_has_changed_or_that_is_listed_still_goes_stale(model, serve_model, form):
    send = serve_model(model)

    def read_tag():
        tag = send("get", 1)["ETag"]
        return form.format(tag[:-1] if "gzip" in form else tag)

    old = read_tag()
    pay_by_webhook(model)
    assert [send("patch", 1, if_match=tag).status_code for tag in (old, read_tag())] == [412, 200]


@pytest.mark.wide
def test_without_detection_only_the_version_is_compared_and_sent(model, serve_model):
    tag = serve_model(model)("get", 1)["ETag"]
    pay_by_webhook(model)
    assert serve_model(model, detect_changes=False)("patch", 1, if_match=tag)["ETag"] == '"2"'


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [()], indirect=True)
@pytest.mark.parametrize("source", [("get", 1), ("post", "1/ship")], ids=["get", "action"])
def test_a_change_between_the_body_and_its_tag_makes_the_tag_stale(model, serve_model, source):
    def get_serializer_context(view):
        as_another_writer(lambda: pay_by_webhook(model))
        return {}

    response = serve_model(model, ship=action_that(), get_serializer_context=get_serializer_context)(*source)
    assert response.json()["note"] != "paid"
    assert serve_model(model)("put", 1, REOPEN, key="next", if_match=response["ETag"]).status_code == 412


@pytest.mark.wide
def test_the_tag_of_a_lagging_replica_is_stale(replicated, serve_model):
    send = serve_model(replicated)
    replicated.objects.update(note="paid")
    assert send("put", 1, REOPEN, if_match=send("get", 1)["ETag"]).status_code == 412


@pytest.mark.wide
@pytest.mark.parametrize("change", [{"ribbon": True}, {"note": "paid"}], ids=["child", "parent"])
def test_a_change_of_an_inherited_deferred_or_hidden_column_makes_the_tag_stale(make_model, serve_model, change):
    gift = make_model("Gift", make_model(), ribbon=models.BooleanField(default=False))
    gift.objects.create(pk=1)
    send = serve_model(gift, queryset=gift.objects.defer("ribbon"))
    tag = send("get", 1)["ETag"]
    gift.objects.update(**change)
    assert [send("patch", 1, if_match=each).status_code for each in (tag, send("get", 1)["ETag"])] == [412, 200]


@pytest.mark.wide
@pytest.mark.parametrize("saves", [False, True], ids=["masks", "saves"])
def test_the_tag_of_a_get_that_changes_its_instance_serves(model, serve_model, saves):
    def retrieve(view, request, pk):
        order = view.get_object()
        order.note = "seen"
        if saves:
            order.save()
        return Response(view.get_serializer(order).data)

    send = serve_model(model, retrieve=retrieve)
    assert send("patch", 1, if_match=send("get", 1)["ETag"]).status_code == 200


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [()], indirect=True)
@pytest.mark.parametrize("has_rival", [False, True])
@pytest.mark.parametrize(
    ("way", "name", "own", "other"),
    [
        ("save", "total", Decimal("9.99") * Decimal("1.19"), Decimal("11.88")),
        ("save", "total", Decimal("0.125"), Decimal("0.14")),
        ("save", "extras", {1: (2, 3)}, {"1": [2]}),
        ("update", "note", "N1", "paid"),
        ("update", "total", Decimal("8.991"), Decimal(9)),
    ],
)
def test_only_another_writer_makes_the_tag_of_a_post_stale(make_model, serve_model, has_rival, way, name, own, other):
    def perform_create(view, serializer):
        order = serializer.save(**{name: own} if way == "save" else {})
        row = model.objects.filter(pk=order.pk)
        if way == "update":
            row.update(**{name: own})
        if has_rival:
            as_another_writer(lambda: row.update(**{name: other}))

    total = models.DecimalField(max_digits=5, decimal_places=2, default=0)
    model = make_model(total=total, extras=models.JSONField(default=dict))
    send = serve_model(model, perform_create=perform_create)
    tag = send("post")["ETag"]
    assert send("patch", model.objects.get().pk, if_match=tag).status_code == (412 if has_rival else 200)


class Parcel:
    """It has neither an equality nor a text of its own."""


class ParcelField(models.BinaryField):
    def from_db_value(self, value, *_):
        return pickle.loads(value)

    def get_prep_value(self, value):
        return pickle.dumps(value)


@pytest.mark.wide
def test_each_tag_serves_the_next_change_whatever_the_types_of_the_columns(make_model, serve_model):
    def set_loosely(view, order):
        order.due, order.total, order.count, order.seen = "2030-01-02", 7, F("count") + 1, Now()
        order.save()

    model = make_model(
        due=models.DateField(default=date(2030, 1, 1)),
        seen=models.DateTimeField(null=True),
        changed=models.DateTimeField(auto_now=True),
        total=models.DecimalField(max_digits=5, decimal_places=2, default=Decimal(5)),
        count=models.IntegerField(db_default=0),
        weight=models.FloatField(default=0.1),
        extras=models.JSONField(default=lambda: {"zebra": 1, "ant": [2]}),
        token=models.UUIDField(default=uuid4),
        blob=models.BinaryField(default=b"\xff"),
        invoice=models.FileField(),
        parcel=ParcelField(default=Parcel),
        twice=models.GeneratedField(expression=F("version") * 2, output_field=models.IntegerField(), db_persist=True),
    )
    send = serve_model(model, ship=action_that(set_loosely))
    tag, pk = send("post")["ETag"], model.objects.get().pk
    for number, (method, path) in enumerate([("patch", pk), ("post", f"{pk}/ship"), ("get", pk), ("patch", pk)]):
        response = send(method, path, key=f"change-{number}", if_match=tag)
        assert response.status_code == 200, method
        tag = response["ETag"]


@pytest.mark.wide
def test_the_tag_of_a_patch_serves_although_the_row_has_more_than_its_instance(model, serve_model):
    def perform_update(view, serializer):
        serializer.save()
        model.objects.update(note="as by a trigger")

    send = serve_model(model, perform_update=perform_update)
    assert send("patch", 1, key="next", if_match=send("patch", 1)["ETag"]).status_code == 200


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [()], indirect=True)
def test_a_preview_that_rolls_its_request_back_is_answered(model, serve_model):
    send = serve_model(model, ship=action_that(lambda *_: transaction.set_rollback(True)))
    with transaction.atomic():
        assert send("post", "1/ship").json()["note"] == "shipped"
    assert stored(model) == ("old", "old", 1)
