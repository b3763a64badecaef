"""``PreconditionMixin`` where the database, and not the instance, gives a row its values."""

from uuid import uuid7

import pytest
from django.db import models
from django.db.models import F
from django.db.models.signals import post_save
from rest_framework.decorators import action
from rest_framework.response import Response

from tests.support.sites.versioned import action_that, assert_each_tag_passes_once, stored, version_in

pytestmark = pytest.mark.wide


@pytest.mark.parametrize("deleted", ["coupon", "campaign"])
def test_a_row_that_on_delete_changes_in_the_database_gets_a_new_version(make_model, serve_model, deleted):
    campaign = make_model("Campaign").objects.create()
    coupons = make_model("Coupon", campaign=models.ForeignKey(type(campaign), models.DB_CASCADE))
    coupon = coupons.objects.create(campaign=campaign)
    model = make_model(coupon=models.ForeignKey(coupons, models.DB_SET_NULL, null=True))
    model.objects.create(pk=1, coupon=coupon)
    send = serve_model(model, ship=action_that(lambda *_: {"coupon": coupon, "campaign": campaign}[deleted].delete()))
    assert send("post", "1/ship").status_code == 200
    assert model.objects.values_list("coupon", "version").get() == (None, 2)
    assert send("patch", 1, key="two", if_match='"1"').status_code == 412


def test_a_deletion_that_leaves_the_row_alone_keeps_its_version(model, make_model, serve_model):
    other = make_model("Coupon").objects.create()
    assert serve_model(model, ship=action_that(lambda *_: other.delete()))("post", "1/ship").status_code == 200
    assert stored(model) == ("old", "old", 1)


@pytest.mark.parametrize("by_expression", [False, True])
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_the_version_that_save_reads_back_does_not_vouch_for_an_unseen_change(
    model, serve_model, by_expression, is_overtaken
):
    def ship(view, order):
        if is_overtaken:
            model.objects.update(name="theirs", version=F("version") + 1)
        if by_expression:
            order.version = F("version") + 1
        order.save(update_fields=["note", "version"])

    send = serve_model(model, ship=action_that(ship), detect_changes=False)
    response = send("post", "1/ship")
    assert (response.json()["name"], response.json()["version"], version_in(response)) == ("old", 2, 2)
    edit = send("put", 1, response.json(), key="two", if_match=response["ETag"])
    assert (edit.status_code, stored(model)[0]) == ((412, "theirs") if is_overtaken else (200, "old"))


def test_a_change_after_save_is_not_read_into_the_version(model, serve_model):
    """MariaDB has no RETURNING for an UPDATE, so Django reads the version when it is next used."""

    def ship(view, order):
        order.save()
        model.objects.update(name="theirs", version=F("version") + 1)

    send = serve_model(model, ship=action_that(ship), detect_changes=False)
    assert send("patch", 1, key="two", if_match=send("post", "1/ship")["ETag"]).status_code == 412


def test_a_receiver_that_saves_again_leaves_the_response_with_the_stored_version(model, serve_model):
    def save_again(instance, **_):
        post_save.disconnect(save_again, sender=model)
        instance.save()

    post_save.connect(save_again, sender=model)
    response = serve_model(model, ship=action_that(), detect_changes=False)("post", "1/ship")
    assert (version_in(response), stored(model)) == (3, ("old", "shipped", 3))


@pytest.mark.parametrize("mode", [models.FETCH_PEERS, models.FETCH_RAISE], ids=["peers", "raise"])
def test_a_column_may_be_deferred_in_any_fetch_mode(make_model, serve_model, mode):
    model = make_model(secret=models.IntegerField(default=0))
    model.objects.create(pk=1)
    send = serve_model(model, queryset=model.objects.defer("secret").fetch_mode(mode), ship=action_that())
    assert_each_tag_passes_once(send, model.objects.get())
    assert version_in(send("post", "1/ship", key="ship")) == 4
    assert send("post", "1/ship", key="again", if_match=send("get", 1)["ETag"]).status_code == 200


def test_a_row_with_a_uuid7_and_a_generated_column_passes_each_tag_once(make_model, serve_model):
    double = models.GeneratedField(expression=F("version") * 2, output_field=models.IntegerField(), db_persist=True)
    model = make_model(id=models.UUIDField(primary_key=True, default=uuid7), double=double)
    assert_each_tag_passes_once(serve_model(model), model.objects.create())


def test_a_row_with_a_composite_key_passes_each_tag_once(make_model, serve_model):
    key = models.CompositePrimaryKey("shop", "number")
    model = make_model(pk=key, shop=models.IntegerField(default=7), number=models.IntegerField())
    model.objects.create(number=1)
    ship = action_that(lambda *_: model.objects.filter(pk=(7, 1)).update(note="shipped"))
    send = serve_model(model, get_object=lambda _: model.objects.get(), ship=ship)
    for method, path in [("patch", 1), ("post", "1/ship")]:
        tag = send("get", 1)["ETag"]
        response = send(method, path, key=method, if_match=tag)
        assert (response.status_code, send(method, path, key="stale", if_match=tag).status_code) == (200, 412)
        assert send("patch", 1, key=f"after-{method}", if_match=response["ETag"]).status_code == 200


def test_the_tag_of_an_action_that_shows_its_own_update_of_a_composite_key_passes(make_model, serve_model):
    key = models.CompositePrimaryKey("shop", "number")
    model = make_model(pk=key, shop=models.IntegerField(default=7), number=models.IntegerField())
    model.objects.create(number=1)

    @action(detail=True, methods=["post"])
    def ship(view, request, pk):
        order = view.get_object()
        model.objects.filter(pk=order.pk).update(note="shipped")
        return Response(view.get_serializer(order).data)

    send = serve_model(model, get_object=lambda _: model.objects.get(), ship=ship)
    response = send("post", "1/ship", key="ship", if_match=send("get", 1)["ETag"])
    assert send("patch", 1, key="edit", if_match=response["ETag"]).status_code == 200
