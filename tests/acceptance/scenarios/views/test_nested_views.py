"""A protected view that another view calls, as a batch calls those of its items."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from functools import partial

import pytest
from asgiref.sync import async_to_sync
from django import forms
from django.core.exceptions import PermissionDenied, ValidationError
from django.db import connections, transaction
from django.http import HttpResponse
from django.shortcuts import render
from django.test import RequestFactory
from django.urls import resolve
from rest_framework.decorators import api_view
from rest_framework.response import Response
from rest_framework.test import force_authenticate

from django_idempotency import IdempotencyMode
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body
from django_idempotency.models import IdempotencyKey
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.phased_helpers import returning, three_lines
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, async_function, function, marked_api_view, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

ATOMIC, LEASED = IdempotencyMode.ATOMIC, IdempotencyMode.LEASED
AT_MOST_ONCE, PHASED = IdempotencyMode.AT_MOST_ONCE, IdempotencyMode.PHASED


class TestViewsThatCallViews:
    @pytest.mark.parametrize("chosen", [ATOMIC, LEASED, AT_MOST_ONCE])
    def test_the_key_covers_each_view_to_which_the_request_is_handed(self, site, chosen):
        inner = viewset(answers(), {"mode": chosen}, "Inner")

        def twice(call):
            return Reply(200, [inner(call.django_request).status_code for _ in range(2)])

        site.add(viewset(twice, {"mode": chosen}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.json(), rows(), records()) == ([201, 201], 2, 1)

    def test_a_view_that_the_key_cannot_cover_is_loud(self, site, mode):
        inner = function(answers(), {"mode": AT_MOST_ONCE}, "inner")
        site.add(viewset(lambda call: inner(call.django_request), {"mode": mode}))
        assert (site.send().status_code, rows(), records()) == (500, 0, 0)

    def test_under_a_phased_view_the_inner_request_keeps_its_key(self, site):
        handler = Handling(answers())
        inner = function(handler, {}, "inner")
        site.add(viewset(lambda call: Reply(500, inner(call.django_request).status_code), {"mode": PHASED}))
        assert ([site.send().json() for _ in range(2)], handler.entered, rows()) == ([201, 201], 1, 1)

    def test_an_inner_view_keeps_a_key_from_the_content_for_its_other_callers(self, site):
        policy = {"mode": AT_MOST_ONCE, "key": from_body("invoice")}
        inner = viewset(answers(), policy, "Pay")
        site.add(inner, "pay")
        site.add(viewset(lambda call: inner(call.django_request), policy))
        for url in ("/things/", "/pay/"):
            site.send(None, {"invoice": "7"}, to=url)
        assert rows() == 1

    def test_an_inner_request_on_another_database_keeps_its_key(self, site, mode, other):
        handler = Handling(lambda call: Reply(201, {}))
        inner = function(handler, {"using": other}, "inner")
        site.add(viewset(lambda call: Reply(500, inner(call.django_request).status_code), {"mode": mode}))
        assert ([site.send().json() for _ in range(2)], handler.entered) == ([201, 201], 1)

    def test_a_protected_view_that_was_not_asked_for_a_key_can_be_called(self, site):
        inner = function(Handling(answers()), {"required": False, "methods": ("DELETE",)}, "inner")
        site.add(viewset(Handling(lambda call: inner(call.django_request)), {}))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)

    def test_the_request_is_passed_by_the_name_that_the_view_has_for_it(self, site):
        @idempotent_view(endpoint="inner")
        def inner(req, request=None):
            effect()
            return HttpResponse(status=201)

        site.add(lambda request: inner(req=request))
        first = site.send()
        assert_replays(site.send(), first)


class WrongPin(Exception):
    pass


def write_and_raise(error):
    def handler(call):
        effect()
        raise error

    return handler


def handing_to(inner):
    return viewset(lambda call: inner(call.django_request), {"mode": AT_MOST_ONCE})


class TestUnderAnAtMostOnceView:
    """It has no transaction, so a view that it covers needs one of its own."""

    @pytest.mark.parametrize("way", [function, viewset])
    @pytest.mark.parametrize(
        "end",
        [
            write_and_raise(RuntimeError()),
            write_and_raise(ValidationError("of full_clean()")),
            lambda call: effect() and Reply(503, {}),
        ],
        ids=["exception", "full_clean", "503"],
    )
    def test_a_crash_keeps_no_debit(self, site, mode, way, end):
        site.add(handing_to(way(end, {"mode": mode}, "Inner")))
        assert (site.send().status_code // 100, rows()) == (5, 0)
        assert (problem(site.send()), rows(), records()) == ("interrupted", 0, 1)

    def test_a_row_can_be_locked(self, site, mode):
        def lock(call):
            return Reply(201, [each.memo for each in Transfer.objects.select_for_update()])

        effect("locked")
        site.add(handing_to(viewset(lock, {"mode": mode}, "Inner")))
        first = site.send()
        assert (first.status_code, first.json()) == (201, ["locked"])
        assert_replays(site.send(), first)

    def test_equal_items_all_run_and_only_the_one_that_crashes_is_rolled_back(self, site, mode):
        handler = Handling(answers(), lambda call: effect() and Reply(500, {}), answers())
        inner = viewset(handler, {"mode": mode}, "Inner")

        def batch(call):
            return Reply(200, [inner(call.django_request).status_code for _ in range(4)])

        site.add(viewset(batch, {"mode": AT_MOST_ONCE}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.json(), rows()) == ([201, 500, 201, 201], 3)

    @pytest.mark.parametrize("way", [function, viewset])
    @pytest.mark.parametrize("is_handed_on", [True, False], ids=["the same request", "a new request"])
    @pytest.mark.parametrize("rolls_back", [False, True])
    def test_a_wrong_pin_is_counted_before_the_outer_view_gets_the_exception(
        self, site, mode, way, is_handed_on, rolls_back
    ):
        inner = way(write_and_raise(WrongPin()), {"mode": mode, "rollback_on_exception": rolls_back}, "Inner")

        def outer(call):
            with pytest.raises(WrongPin):
                inner(call.django_request) if is_handed_on else send_item(inner, call)
            return Reply(400, {"is_in_transaction": connections["default"].in_atomic_block})

        site.add(viewset(outer, {"mode": AT_MOST_ONCE}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.json(), rows()) == ({"is_in_transaction": False}, 0 if rolls_back else 1)

    def test_a_refusal_that_django_answers_is_recorded_with_its_write(self, site, mode):
        site.add(handing_to(function(write_and_raise(PermissionDenied()), {"mode": mode}, "inner")))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.status_code, rows()) == (403, 1)

    @pytest.mark.parametrize("last", [ATOMIC, LEASED, AT_MOST_ONCE])
    def test_the_inner_view_can_hand_the_request_on(self, site, mode, last):
        innermost = function(answers(), {"mode": last}, "innermost")
        site.add(handing_to(viewset(lambda call: innermost(call.django_request), {"mode": mode}, "Inner")))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.status_code, rows()) == (201, 1)

    @pytest.mark.parametrize("is_required", [True, False])
    def test_an_asynchronous_item_has_a_transaction_too(self, site, mode, is_required):
        handler = Handling(answers(), lambda call: effect() and Reply(500, {}))
        item = async_to_sync(async_function(handler, {"mode": mode, "required": is_required}, "item"))
        site.add(viewset(lambda call: Reply(200, [send_item(item, call) for _ in range(2)]), {"mode": AT_MOST_ONCE}))
        assert (site.send().json(), rows()) == ([201, 500], 1)

    def test_the_outer_view_can_change_the_data_of_the_response(self, site, mode):
        inner = viewset(lambda call: Reply(201, {"id": 7}), {"mode": mode}, "Inner")

        def outer(call):
            response = inner(call.django_request)
            response.data["version"] = 2
            return response

        site.add(viewset(outer, {"mode": AT_MOST_ONCE}))
        assert [site.send().json() for _ in range(2)] == [{"id": 7, "version": 2}] * 2

    def test_a_form_that_the_inner_view_shows_with_errors_can_be_corrected(self, site, mode, templates):
        class AmountForm(forms.Form):
            amount = forms.IntegerField()

        def save(call):
            form = AmountForm(call.data)
            return answers()(call) if form.is_valid() else render(call.request, "form.html", {"form": form})

        templates["form.html"] = "{{ form.errors }}"
        site.add(handing_to(function(save, {"mode": mode}, "inner")))
        submit = partial(site.send, content_type="application/x-www-form-urlencoded")
        assert ([submit(body=body).status_code for body in (b"amount=x", b"amount=1")], rows()) == ([200, 201], 1)

    def test_the_block_of_the_outer_view_is_shared(self, site, mode):
        inner = function(answers(), {"mode": mode}, "inner")
        site.add(handing_to(transaction.atomic(inner)))
        assert (site.send().status_code, rows(), records()) == (201, 1, 1)

    def test_the_database_is_chosen_for_the_real_caller_and_no_body_is_stored_for_nobody(self, site, mode):
        scopes = []
        policy = {"mode": mode, "using": lambda scope: scopes.append(scope) or "default"}
        site.add(handing_to(function(answers(), policy, "inner")))
        assert site.send().status_code == 201
        assert {scope.partition(":")[0] for scope in scopes} == {"auth.user"}
        assert IdempotencyKey.objects.get(scope__startswith="nobody ").response_body is None


def send_item(view, call):
    item = RequestFactory().post("/item/", {"amount": 1}, content_type="application/json")
    item.user = call.request.user
    force_authenticate(item, item.user)
    return view(request=item).status_code


def make_item(mode, way=function):
    return way(three_lines(returning({})) if mode is PHASED else answers(), {"mode": mode}, "item")


class TestBatches:
    @pytest.mark.parametrize("way", [function, viewset, marked_api_view])
    def test_the_key_covers_the_items_whose_promise_it_keeps(self, site, case, way, heard):
        for of_batch in IdempotencyMode:
            for of_item in IdempotencyMode:
                with case(f"{of_item.name} in {of_batch.name}"):
                    is_covered = of_batch is AT_MOST_ONCE or {of_batch, of_item} <= {ATOMIC, LEASED}
                    site.add(make_item(of_item, way), "item")
                    statuses = []

                    def batch(call, statuses=statuses):
                        statuses += [send_item(resolve("/item/").func, call) for _ in range(2)]
                        return Reply(200 if statuses[0] == 201 else 400, {})

                    site.add(function(batch, {"mode": of_batch}))
                    heard.take()
                    first = site.send()
                    assert (statuses, rows()) == (([201, 201], 2) if is_covered else ([400, 400], 0))
                    assert ("missing_key" not in heard.take()) is is_covered
                    if not is_covered:
                        heard.within.clear()  # The refusal of an item is told inside the transaction of its batch.
                    if is_covered:
                        assert_replays(site.send(), first)
                        assert rows() == 2

    def test_a_crash_of_the_batch_rolls_its_items_back(self, site, mode):
        def batch(call):
            assert send_item(make_item(mode), call) == 201
            return Reply(500, {})

        site.add(function(batch, {"mode": mode}))
        assert (site.send().content, rows(), records()) == (b"{}", 0, 0)

    @pytest.mark.parametrize("of_batch", [False, True])
    def test_the_batch_decides_whether_an_exception_of_an_item_rolls_back(self, site, mode, of_batch):
        item = function(write_and_raise(PermissionDenied()), {"rollback_on_exception": not of_batch}, "item")
        site.add(viewset(lambda call: send_item(item, call), {"mode": mode, "rollback_on_exception": of_batch}))
        assert (site.send().status_code, rows()) == (403, 0 if of_batch else 1)

    def test_a_batch_without_a_key_covers_nothing(self, site):
        site.add(function(lambda call: Reply(200, send_item(make_item(ATOMIC), call)), {"required": False}))
        assert site.send(None).json() == 400

    @pytest.mark.parametrize("sender", ["thread", "hook", "eager task", "function"])
    def test_what_others_send_is_not_covered(self, site, worker, sender):
        statuses = []

        def batch(call):
            def send():
                statuses.append(send_item(make_item(ATOMIC), call))

            def send_and_close():
                with closing(connections["default"]):
                    send()

            if sender == "thread":
                with ThreadPoolExecutor() as pool:
                    pool.submit(copy_context().run, send_and_close).result()
            elif sender == "hook":
                transaction.on_commit(send)
            elif sender == "eager task":
                worker.app.task(name="tests.send", shared=False)(send).apply()
            else:
                once(key="{order}", name="tests.send")(lambda order: send())(1)
            return Reply(200, {})

        site.add(function(batch, {}))
        assert (site.send().status_code, statuses) == (200, [400])


@pytest.mark.parametrize("bases", [None, (), (IdempotencyMixin,)], ids=["class", "subclass", "with the mixin"])
def test_a_further_view_of_an_idempotent_function_is_protected(site, bases):
    @idempotent
    @api_view(["POST"])
    def order(request):
        return Response({"id": str(effect().pk)}, status=201)

    cls = order.cls if bases is None else type("Order", (*bases, order.cls), {})
    site.add(cls.as_view(throttle_classes=[]))
    first = site.send()
    assert_replays(site.send(), first)
    assert rows() == 1
    if not bases:
        site.add(idempotent(required=False)(cls.as_view()), "others")
        assert (site.send(None, to="/others/").status_code, site.send(None).status_code) == (201, 400)
