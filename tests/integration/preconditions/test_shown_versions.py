"""A version that a response shows serves the next edit, and an unfinished operation refuses only what it must."""

from contextlib import suppress
from datetime import timedelta
from functools import partial
from threading import Barrier
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import User
from django.db import connection, models, transaction
from django.db.models import F
from rest_framework.response import Response
from rest_framework.test import APIRequestFactory, force_authenticate
from rest_framework.viewsets import ModelViewSet

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.claims.slots import Slot
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.drf import IdempotencyMixin, PreconditionMixin
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.testing import recover_operations
from django_idempotency.testing.operations import let_time_pass
from tests.support.databases.advisory_locks import run_together
from tests.support.payments.order_programs import Action, Payment
from tests.support.processes.forks import run_and_kill
from tests.support.sites.versioned import action_that, concurrency_fields, serializer_of, stored

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("no_operations")]

without_keys = pytest.mark.parametrize("serve_model", [()], indirect=True)
with_keys = pytest.mark.parametrize("serve_model", [(IdempotencyMixin,)], indirect=True)
RAISED = {"version": F("version") + 1}


def named(name, change):
    handler = action_that(change)
    handler.__name__ = handler.url_path = handler.url_name = name
    handler.mapping["post"] = name
    return {name: handler}


def declare_once(name, call):
    @once(key="{key}")
    @operation(f"tests.once.{name}", downstream_takes_keys=True)
    def run(op, *, key):
        return op.finish(partial(str, op.call(name, call)))

    return run


def answer_503_if_unknown(run):
    def change(view, order):
        try:
            run(view, order)
        except OutcomeUnknown:
            return Response(status=503)
        return Response(status=201)

    return change


@pytest.mark.parametrize("nest", [lambda data: {"order": data}, lambda data: {"order": [data]}], ids=["dict", "list"])
def test_the_version_in_nested_data_of_a_serializer_serves_the_next_edit(model, serve_model, nest):
    def update_and_show(view, order):
        model.objects.update(note="shipped")
        order.refresh_from_db()
        return Response(nest(view.get_serializer(order).data))

    send = serve_model(model, ship=action_that(update_and_show))
    shown = send("post", "1/ship").json()["order"]
    version = shown[0]["version"] if isinstance(shown, list) else shown["version"]
    assert [send("patch", "1", key=f"v{each}", if_match=f'"{each}"').status_code for each in (1, version)] == [412, 200]


def test_the_version_in_a_body_built_by_hand_serves_the_next_edit_if_the_update_raises_it(model, serve_model):
    def update_and_show(view, order):
        model.objects.update(note="shipped", **RAISED)
        order.refresh_from_db()
        return Response({"version": order.version})

    send = serve_model(model, ship=action_that(update_and_show))
    version = send("post", "1/ship").json()["version"]
    assert send("patch", "1", key="edit", if_match=f'"{version}"').status_code == 200


@with_keys
def test_a_hook_saves_the_instance_after_an_action_has_saved_some_of_its_fields(make_model, serve_model):
    def save_now_and_later(view, order):
        def save_name():
            order.name = "by the hook"
            order.save()

        order.save(update_fields=["note"])
        transaction.on_commit(save_name)
        return Response()

    model = make_model(version=concurrency_fields.AutoIncVersionField())
    model.objects.bulk_create([model(pk=1, version=1)])
    assert serve_model(model, ship=action_that(save_now_and_later))("post", "1/ship").status_code == 200
    assert stored(model)[:2] == ("by the hook", "shipped")


@with_keys
class TestFirstPhaseThatUpdatesTheRow:
    @pytest.fixture
    def begin_payment(self, model, serve_model):
        def begin_payment(if_match='"1"', **more):
            @operation("tests.pay", downstream_takes_keys=True)
            def pay(op):
                op.phase("begin", lambda: model.objects.update(note="pending", **more))
                op.call("charge", charge)
                return op.finish(lambda: model.objects.update(note="paid"))

            charge = Mock(side_effect=[TimeoutError, "paid"])
            policy = IdempotencyPolicy(mode=IdempotencyMode.PHASED, methods=["POST"])
            send = serve_model(model, ship=action_that(lambda *_: pay()), idempotency_policy=policy)
            headers = {"if_match": if_match} if if_match else {}
            assert send("post", "1/ship", **headers).status_code == 503
            return send

        return begin_payment

    def test_a_put_with_the_tag_from_before_gets_412_and_the_log_names_the_payment(self, model, begin_payment, caplog):
        send = begin_payment()
        assert send("put", "1", {"name": "new", "note": "open"}, if_match='"1"').status_code == 412
        assert stored(model)[:2] == ("old", "pending")
        assert "unfinished: tests.pay" in caplog.text

    def test_the_retry_goes_on_and_then_a_fresh_tag_serves(self, begin_payment):
        send = begin_payment()
        let_time_pass("default", timedelta(hours=1))
        assert send("post", "1/ship", if_match='"1"').status_code == 201
        assert send("patch", "1", if_match=send("get", "1")["ETag"]).status_code == 200
        assert not IdempotencyKey.objects.filter(state="in_flight").exists()

    @pytest.mark.parametrize("if_match", ['"1"', None])
    def test_if_it_raises_the_version_only_a_fresh_tag_serves_an_edit(self, begin_payment, if_match):
        send = begin_payment(if_match, **RAISED)
        tags = ['"1"', send("get", "1")["ETag"]]
        assert [send("patch", "1", if_match=tag).status_code for tag in tags] == [412, 200]


@without_keys
def test_a_second_click_adds_no_row_while_the_operation_of_the_first_is_unfinished(model, make_model, serve_model):
    payments = make_model("Payment").objects
    pay = declare_once("pay", Mock(side_effect=[TimeoutError, "paid"]))
    add_and_pay = answer_503_if_unknown(lambda *_: pay(key=payments.create().pk))
    send = partial(serve_model(model, ship=action_that(add_and_pay)), if_match='"1"')
    assert [send("post", "1/ship").status_code for _ in range(2)] == [503, 412]
    assert (payments.count(), send("patch", "1").status_code) == (1, 200)
    recover_operations()
    assert not IdempotencyKey.objects.filter(state="in_flight").exists()


@without_keys
@pytest.mark.parametrize("status", [200, 202])
def test_a_second_click_pays_nothing_after_an_action_has_hidden_a_time_out(model, serve_model, status):
    charge = Mock(side_effect=TimeoutError)
    quote, pay = declare_once("quote", Mock(return_value=5)), declare_once("pay", charge)

    def accept(view, order):
        quote(key=order.version)
        with suppress(OutcomeUnknown):
            pay(key=order.version)
        return Response(status=status)

    send = serve_model(model, ship=action_that(accept))
    statuses = [send("post", "1/ship", if_match=send("get", "1")["ETag"]).status_code for _ in range(2)]
    assert (statuses, charge.call_count) == ([status, 412], 1)


@without_keys
def test_an_action_whose_second_operation_timed_out_can_be_repeated(model, serve_model):
    quote = declare_once("quote", Mock(return_value=5))
    pay = declare_once("pay", Mock(side_effect=[TimeoutError, "paid"]))
    quote_and_pay = answer_503_if_unknown(lambda *_: [quote(key="order"), pay(key="order")])
    post = partial(serve_model(model, ship=action_that(quote_and_pay)), "post", "1/ship", if_match='"1"')
    assert post().status_code == 503
    let_time_pass("default", timedelta(hours=1))
    assert post().status_code == 201


@pytest.mark.parametrize("is_swept", [False, True])
def test_the_first_phase_of_a_killed_worker_is_not_overwritten_with_the_tag_from_before(shop, is_swept):
    pay = Action((Payment("update rows", "times out", "related row"), "show"), "PHASED")
    run_and_kill(lambda: shop.send("a", pay, 1), "before_call", "default")
    shop.let_time_pass()
    if is_swept:
        shop.sweep()  # It meets the time-out.
    assert (shop.send("b", Action(), 1)[0], shop.read_order()) == (412, (1, ("old", "a pending")))


@without_keys
class TestActionThatSucceedsWithoutItsOperation:
    @pytest.fixture
    def post(self, model, serve_model):
        mail = declare_once("mail", Mock(side_effect=TimeoutError))
        self.charge = Mock(return_value="paid")
        pay = declare_once("pay", self.charge)

        def send_mail(view, order):
            with suppress(OutcomeUnknown):
                mail(key=f"{view.action} {order.version}")

        def pay_and_mail(view, order):
            pay(key=order.version)
            send_mail(view, order)
            return Response(status=201)

        def save_and_mail(view, order):
            order.save()
            send_mail(view, order)

        actions = named("confirm", save_and_mail) | named("remind", send_mail) | named("pay", pay_and_mail)
        send = serve_model(model, **actions)
        return lambda name: send("post", f"1/{name}", if_match=send("get", "1")["ETag"]).status_code

    @pytest.mark.parametrize("first", ["confirm", "remind"])
    def test_a_payment_waits_for_the_mail_which_might_be_a_payment_too(self, post, first):
        assert ([post(first), post("pay")], self.charge.call_count) == ([200, 412], 0)

    def test_the_same_operation_is_refused(self, post):
        assert [post("confirm"), post("confirm")] == [200, 412]


@without_keys
def test_the_note_by_which_0_9_0_let_another_operation_begin_is_ignored_and_released(model, serve_model):
    charge = Mock(side_effect=[TimeoutError, "paid", "paid"])
    card, wallet = declare_once("card", charge), declare_once("wallet", charge)
    by_card = named("card", answer_503_if_unknown(lambda *_: card(key="order")))
    send = serve_model(model, **by_card, **named("wallet", lambda *_: wallet(key="order")))
    assert send("post", "1/card", if_match='"1"').status_code == 503
    record_id = IdempotencyKey.objects.get(key="order").pk
    assert Slot("default", f"succeeded-{record_id}", record_id).take(timedelta(days=30))
    assert (send("post", "1/wallet", if_match='"1"').status_code, charge.call_count) == (412, 1)
    recover_operations()
    assert not IdempotencyKey.objects.filter(state="in_flight").exists()


@without_keys
@pytest.mark.parametrize("wallet_action", ["pay", "other"])
def test_an_unfinished_payment_refuses_one_from_a_balance_but_no_edit_or_retry(model, serve_model, wallet_action):
    card, other = declare_once("card", Mock(side_effect=[TimeoutError, "paid"])), Mock()

    def pay(view, order):
        if view.request.data["way"] == "balance":
            model.objects.update(note="debited")
            return Response(status=201)
        with suppress(OutcomeUnknown):
            card(key=order.pk)
            return Response(status=201)
        return Response({"status": "processing"})

    send = serve_model(model, **named("pay", pay), **named("other", other))

    def post(action, way):
        return send("post", f"1/{action}", {"way": way}, if_match=send("get", 1)["ETag"]).status_code

    assert [post("pay", "card"), post(wallet_action, "balance")] == [200, 412]
    assert (stored(model)[1], other.called) == ("old", False)
    assert send("patch", 1, if_match=send("get", 1)["ETag"]).status_code == 200
    let_time_pass("default", timedelta(hours=1))
    assert [post("pay", "card"), post("pay", "balance")] == [201, 201]
    assert not IdempotencyKey.objects.filter(state="in_flight").exists()


@without_keys
class TestActionThatHidesTheTimeoutOfItsPayment:
    @pytest.fixture
    def pay_in_both_ways(self, model, serve_model):
        """Return a function that pays by card and by wallet. It returns the statuses and the number of charges."""
        charge = Mock(side_effect=[TimeoutError, "paid"])
        card, wallet = declare_once("card", charge), declare_once("wallet", charge)

        def play(status, *, saves=None):
            def by_card(view, order):
                if saves == "before":
                    order.save()
                with suppress(OutcomeUnknown):
                    card(key=order.pk)
                if saves == "after":
                    order.save()
                return Response({"status": "processing"}, status=status)

            send = serve_model(
                model, **named("card", by_card), **named("wallet", lambda _, order: wallet(key=order.pk))
            )
            responses = [send("post", f"1/{way}", if_match=send("get", "1")["ETag"]) for way in ("card", "wallet")]
            return [response.status_code for response in responses], charge.call_count

        return play

    @pytest.mark.parametrize("status", [200, 202, 503])
    @pytest.mark.parametrize("saves", [None, "before", "after"])
    def test_a_fresh_tag_does_not_pay_in_another_way(self, pay_in_both_ways, saves, status):
        assert pay_in_both_ways(status, saves=saves) == ([status, 412], 1)


@without_keys
@pytest.mark.parametrize(("detect_changes", "status"), [(True, 412), (False, 400)])
def test_a_counted_wrong_code_ends_the_tag_unless_changes_are_not_detected(model, serve_model, detect_changes, status):
    def count_wrong_code(view, order):
        model.objects.update(note="one wrong code")
        return Response(status=400)

    send = serve_model(model, ship=action_that(count_wrong_code, detect_changes=detect_changes))
    assert [send("post", "1/ship", if_match='"1"').status_code for _ in range(2)] == [400, status]


@pytest.mark.parametrize(("detect_changes", "status"), [(True, 412), (False, 200)])
def test_another_child_ends_the_tag_unless_changes_are_not_detected(
    make_model, serve_model, monkeypatch, detect_changes, status
):
    gift = make_model("Gift", make_model(), ribbon=models.BooleanField(default=False))
    monkeypatch.setattr("django_idempotency.preconditions.watched_rows.apps", gift._meta.apps)
    monkeypatch.setattr(gift._meta.apps, "get_models", lambda **_: [gift])
    original = gift.objects.create()
    send = serve_model(gift, ship=action_that(lambda *_: gift.objects.create()), detect_changes=detect_changes)
    assert send("post", f"{original.pk}/ship").status_code == 200
    assert send("patch", original.pk, key="edit", if_match='"1"').status_code == status


@pytest.mark.skipif(connection.vendor != "postgresql", reason="about the predicate locks of PostgreSQL")
def test_without_detection_serializable_patches_of_two_tables_do_not_conflict(make_model):
    both = Barrier(2, timeout=20)

    def perform_update(view, serializer):
        both.wait()
        serializer.save()

    def patch(model):
        attributes = {"queryset": model.objects.all(), "serializer_class": serializer_of(model)}
        attributes |= {"perform_update": perform_update, "detect_changes": False}
        view = type("Orders", (PreconditionMixin, ModelViewSet), attributes).as_view({"patch": "partial_update"})
        request = APIRequestFactory().patch("/", {"name": "new"}, "json", headers={"If-Match": '"1"'})
        force_authenticate(request, User(pk=1))
        with connection.cursor() as cursor:
            cursor.execute("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        return view(request, pk=1).status_code

    tables = [make_model(name) for name in ("Order", "Address")]
    for table in tables:
        table.objects.create(pk=1)
    assert run_together(*[partial(patch, model) for model in tables]) == [200, 200]
