"""``PreconditionMixin`` and extra actions that save by themselves."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import timedelta
from functools import partial
from threading import Barrier
from unittest.mock import Mock

import pytest
from django.db import connection, models, transaction
from django.db.models import F
from rest_framework.decorators import action
from rest_framework.response import Response

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.testing.operations import let_time_pass
from tests.support.databases.advisory_locks import run_together
from tests.support.sites.versioned import action_that, save, serializer_of, stored, version_in

CHANGES = {
    "save": save,
    "update_fields": lambda view, order: order.save(update_fields=["note"]),
    "queryset": lambda view, order: type(order).objects.update(note="shipped"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_an_action_refuses_a_stale_tag_and_accepts_the_current_one_once(model, serve_model, change):
    send = serve_model(model, ship=action_that(CHANGES[change]))
    assert send("post", "1/ship", if_match='"99"').status_code == 412
    assert stored(model) == ("old", "old", 1)
    response = send("post", "1/ship", if_match='"1"')
    _, note, version = stored(model)
    assert (version_in(response), response.json()["version"], note) == (version, version, "shipped")
    assert send("post", "1/ship", key="two", if_match='"1"').status_code == 412


@pytest.mark.parametrize("change", ["save", "update_fields"])
@pytest.mark.wide
def test_an_action_without_a_tag_runs_and_raises_the_version(model, serve_model, change):
    send = serve_model(model, ship=action_that(CHANGES[change]), precondition_required=True)
    assert version_in(send("post", "1/ship")) == 2
    model.objects.get().save()  # Other code saves as it did before.
    assert stored(model) == ("old", "shipped", 2)


@pytest.mark.wide
def test_an_action_without_a_tag_that_saves_nothing_keeps_the_version(model, serve_model):
    assert serve_model(model, ship=action_that(lambda *_: None))("post", "1/ship").status_code == 200
    assert stored(model) == ("old", "old", 1)


@pytest.mark.wide
def test_an_action_without_a_tag_raises_the_version_for_a_write_that_follows_a_comment(model, serve_model):
    def ship_by_sql(view, order):
        with connection.cursor() as cursor:
            cursor.execute(f"-- Ship them all.\nUPDATE {model._meta.db_table} SET note = 'shipped'")

    assert serve_model(model, ship=action_that(ship_by_sql))("post", "1/ship").status_code == 200
    assert stored(model) == ("old", "shipped", 2)


@pytest.mark.wide
def test_an_action_can_require_a_tag(model, serve_model):
    send = serve_model(model, ship=action_that(precondition_required=True))
    assert send("post", "1/ship").status_code == 428
    assert send("post", "1/ship", if_match='"1"').status_code == 200


@pytest.mark.parametrize("headers", [{}, {"if_match": '"3"'}], ids=["no tag", "tag"])
@pytest.mark.parametrize("lookup", ["queryset", "get_object"])
@pytest.mark.wide
def test_an_action_behind_a_replica_brings_nothing_old_back(replicated, serve_model, lookup, headers):
    replicated.objects.update(name="newer", version=3)
    own = {"queryset": None, "get_object": lambda _: replicated.objects.get()}
    send = serve_model(replicated, ship=action_that(), **(own if lookup == "get_object" else {}))
    assert send("post", "1/ship", **headers).status_code == 200
    assert stored(replicated) in [("newer", "shipped", 4), ("newer", "shipped", 5)]


@pytest.mark.wide
def test_the_version_rises_although_it_has_changed_since_the_action_loaded_it(model, serve_model):
    def save_late(view, order):
        model.objects.update(version=7)
        order.save()

    serve_model(model, ship=action_that(save_late))("post", "1/ship")
    assert stored(model) == ("old", "shipped", 8)


@pytest.mark.wide
def test_an_action_keeps_what_it_saved_before_an_error_status(model, serve_model):
    send = serve_model(model, ship=action_that(lambda view, order: Response(order.save(), status=402)))
    assert [send("post", "1/ship", key=key, if_match='"1"').status_code for key in "ab"] == [402, 412]
    assert model.objects.get().note == "shipped"


@pytest.mark.wide
def test_a_tag_passes_again_after_an_action_that_failed_without_saving(model, serve_model):
    send = serve_model(model, ship=action_that(lambda *_: Response(status=400)))
    assert [send("post", "1/ship", key=key, if_match='"1"').status_code for key in "ab"] == [400, 400]


@pytest.mark.parametrize("serve_model", [()], indirect=True)
@pytest.mark.parametrize(
    "commits",
    [transaction.atomic(durable=True), once(key=lambda: "ship", name="tests.rename")],
    ids=["durable", "once"],
)
@pytest.mark.wide
def test_an_action_with_a_tag_can_commit_by_itself(model, serve_model, commits):
    @commits
    def rename():
        model.objects.update(name="new")

    send = serve_model(model, ship=action_that(lambda *_: rename()))
    assert send("post", "1/ship", if_match='"1"').status_code == 200
    assert stored(model) == ("new", "old", 2)


@pytest.mark.wide
def test_an_action_may_save_and_then_call_update(model, serve_model):
    def save_and_update(view, order):
        order.save()
        return view.partial_update(view.request)

    response = serve_model(model, ship=action_that(save_and_update))("post", "1/ship", if_match='"1"')
    name, note, version = stored(model)
    assert (name, note, version_in(response)) == ("new", "shipped", version)


@pytest.mark.wide
def test_the_log_names_an_action_that_cannot_be_checked(model, serve_model, caplog):
    @action(detail=True, methods=["post"])
    def ship(view, request, pk):
        return Response()

    send = serve_model(model, ship=ship)
    assert send("post", "1/ship").status_code == 200
    assert "If-Match" not in caplog.text
    assert send("post", "1/ship", key="two", if_match='"1"').status_code == 200
    assert "Orders:ship:POST has ignored If-Match" in caplog.text


@pytest.mark.parametrize("serve_model", [(IdempotencyMixin,)], indirect=True)
@pytest.mark.wide
def test_an_action_with_a_tag_can_run_an_operation(model, serve_model, no_operations):
    @operation("tests.ship")
    def ship_order(op):
        return op.finish(lambda: model.objects.get().save())

    policy = IdempotencyPolicy(mode=IdempotencyMode.PHASED)
    send = serve_model(model, ship=action_that(lambda *_: ship_order()), idempotency_policy=policy)
    assert [send("post", "1/ship", key=key, if_match='"1"').status_code for key in "aab"] == [201, 201, 412]


@pytest.mark.wide
def test_of_two_concurrent_actions_with_one_tag_only_one_passes(model, serve_model):
    if connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    both_have_loaded = Barrier(2, timeout=20)
    send = serve_model(model, ship=action_that(), check_object_permissions=lambda *_: both_have_loaded.wait())

    def ship(key):
        try:
            return send("post", "1/ship", key=key, if_match='"1"').status_code
        finally:
            connection.close()

    with ThreadPoolExecutor() as pool:
        assert sorted(pool.map(ship, "ab")) == [200, 412]


@pytest.mark.wide
def test_an_action_can_compare_the_version_by_itself(model, serve_model):
    def update_if_unchanged(view, order):
        model.objects.filter(version=order.version).update(note="shipped", version=order.version + 1)

    assert (
        serve_model(model, ship=action_that(update_if_unchanged))("post", "1/ship", if_match='"1"').status_code == 200
    )
    assert stored(model) == ("old", "shipped", 2)


def send_meanwhile(send, *arguments, **options):
    (response,) = run_together(partial(send, *arguments, **options))
    return response.status_code


@pytest.mark.parametrize("serve_model", [()], indirect=True)
@pytest.mark.parametrize("rival", [("post", "1/refund"), ("patch", "1")], ids=["action", "update"])
@pytest.mark.parametrize("around_check", [nullcontext, transaction.atomic])
def test_a_rival_with_the_tag_of_a_running_action_writes_nothing(model, make_model, serve_model, rival, around_check):
    refunds = make_model("Refund").objects
    statuses = []

    @action(detail=True, methods=["post"])
    def refund(view, request, pk):
        with around_check():
            order = view.get_object()
        refunds.create()
        if refunds.count() == 1:
            statuses.append(send_meanwhile(send, *rival, if_match='"1"'))
        order.save()
        return Response()

    send = serve_model(model, refund=refund)
    statuses.append(send("post", "1/refund", if_match='"1"').status_code)
    assert (statuses, refunds.count(), stored(model)) == ([412, 200], 1, ("old", "old", 2))
    assert not IdempotencyKey.objects.exists()


@pytest.mark.wide
@pytest.mark.parametrize("increments_itself", [False, True])
def test_an_action_sees_the_version_of_its_tag_and_then_the_stored_one(model, serve_model, increments_itself):
    def report_versions(view, order):
        before = order.version
        if increments_itself:
            model.objects.update(version=F("version") + 1)
            order.refresh_from_db()
        order.save()
        return Response([before, order.version])

    response = serve_model(model, ship=action_that(report_versions))("post", "1/ship", if_match='"1"')
    assert response.json() == [1, model.objects.get().version]


@pytest.mark.wide
@pytest.mark.parametrize("calls_update", [False, True])
def test_an_action_accepts_the_tag_of_another_object_that_its_get_shows(model, make_model, serve_model, calls_update):
    addresses = make_model("Address").objects
    addresses.create(version=7)

    @action(detail=True, methods=["get", "put"], serializer_class=serializer_of(addresses.model))
    def address(view, request, pk):
        view.get_object()
        if request.method == "PUT" and calls_update:
            view.get_object = addresses.get
            return view.update(request)
        if request.method == "PUT":
            addresses.update(name=request.data["name"])
        return Response(view.get_serializer(addresses.get()).data)

    send = serve_model(model, address=address, ship=action_that())
    tag = send("get", "1/address")["ETag"]
    response = send("put", "1/address", if_match=tag)
    assert (response.status_code, addresses.get().name, model.objects.get().version) == (200, "new", 1)
    assert send("post", "1/ship", if_match=tag).status_code == 412
    if calls_update:
        assert send("put", "1/address", key="stale", if_match=tag).status_code == 412
        assert send("put", "1/address", key="next", if_match=response["ETag"]).status_code == 200


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [(IdempotencyMixin,)], indirect=True)
class TestPaymentWithATag:
    @pytest.fixture
    def serve_payment(self, model, serve_model, no_operations):
        def serve_payment(charge):
            @operation("tests.pay", downstream_takes_keys=True)
            def pay(op):
                is_paid = op.call("charge", charge) != "declined"
                unchanged = model.objects.filter(version=1) if is_paid else model.objects.none()
                return op.finish(lambda: unchanged.update(note="paid"), status=201 if is_paid else 402)

            policy = IdempotencyPolicy(mode=IdempotencyMode.PHASED)
            send = serve_model(model, ship=action_that(lambda *_: pay()), idempotency_policy=policy)
            return partial(send, "post", "1/ship", if_match='"1"')

        return serve_payment

    @pytest.mark.parametrize("by_sweeper", [False, True])
    def test_the_tag_of_an_interrupted_payment_is_spent(self, model, serve_payment, by_sweeper):
        charge = Mock(side_effect=[TimeoutError, "paid"])
        pay = serve_payment(charge)
        assert [pay(key=key).status_code for key in "ab"] == [503, 412]
        let_time_pass("default", timedelta(hours=1))
        assert pay(key="b").status_code == 412
        if by_sweeper:
            assert [each.outcome for each in sweep("default", limit=9)] == ["finished"]
        assert [pay(key=key).status_code for key in "ab"] == [201, 412]
        assert len({call.args for call in charge.mock_calls}) == 1
        assert stored(model) == ("old", "paid", 2)
        assert not IdempotencyKey.objects.filter(state="in_flight").exists()

    def test_the_tag_of_a_declined_payment_passes_again(self, serve_payment):
        pay = serve_payment(Mock(side_effect=["declined", "paid"]))
        assert [pay(key=key).status_code for key in "abc"] == [402, 201, 412]

    def test_a_second_payment_is_refused_while_the_first_is_at_the_bank(self, serve_payment):
        statuses = []
        pay = serve_payment(lambda key: statuses.append(send_meanwhile(pay, key="b")))
        assert (pay(key="a").status_code, statuses) == (201, [412])


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [()], indirect=True)
def test_update_in_an_action_does_not_overwrite_a_change_after_the_check(model, serve_model):
    def update_late(view, order):
        run_together(partial(model.objects.update, name="rival", version=2))
        return view.partial_update(view.request)

    assert serve_model(model, ship=action_that(update_late))("post", "1/ship", if_match='"1"').status_code == 412
    assert stored(model) == ("rival", "old", 2)


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [()], indirect=True)
def test_an_action_that_rolls_back_its_check_is_checked_again(model, serve_model):
    @action(detail=True, methods=["post"])
    def ship(view, request, pk):
        with transaction.atomic():
            view.get_object()
            transaction.set_rollback(True)
        model.objects.update(version=2)
        return Response(view.get_object().save())

    assert serve_model(model, ship=ship)("post", "1/ship", if_match='"1"').status_code == 412


@pytest.mark.wide
def test_an_action_that_updates_only_a_child_table_raises_the_version(make_model, serve_model, monkeypatch):
    gift = make_model("Gift", make_model(), ribbon=models.BooleanField(default=False))
    monkeypatch.setattr("django_idempotency.preconditions.watched_rows.apps", gift._meta.apps)
    monkeypatch.setattr(gift._meta.apps, "get_models", lambda **_: [gift])
    gift.objects.create(pk=1)
    send = serve_model(gift, ship=action_that(lambda *_: gift.objects.update(ribbon=True)))
    assert version_in(send("post", "1/ship")) == 2


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [()], indirect=True)
def test_an_action_that_loads_many_objects_takes_a_few_queries_for_each(
    model, serve_model, django_assert_max_num_queries
):
    model.objects.bulk_create(model(pk=pk) for pk in range(2, 101))

    def save_all(view, order):
        for view.kwargs["pk"] in range(1, 101):
            view.get_object().save()

    with django_assert_max_num_queries(1000):
        assert serve_model(model, ship=action_that(save_all))("post", "1/ship").status_code == 200
