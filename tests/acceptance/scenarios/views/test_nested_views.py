"""A protected view that another view calls, as a batch calls those of its items."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context

import pytest
from django.db import connections, transaction
from django.http import HttpResponse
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
from tests.acceptance.scenarios.phased_helpers import returning, three_lines
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, function, marked_api_view, viewset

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
