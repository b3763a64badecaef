"""REST framework views that run their handler once for each item of a list."""

import json
from traceback import extract_tb
from unittest.mock import Mock

import pytest
from django.core.exceptions import PermissionDenied
from rest_framework.exceptions import ValidationError
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import Decision, IdempotencyMode, IdempotencyPolicy, OutcomeRules
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.models import IdempotencyKey
from tests.acceptance.scenarios.site import REPLAYED, assert_replays, effect, records, rows

pytestmark = pytest.mark.usefixtures("committed")


class ItemByItem(APIView):
    """Calls a handler for each item, and writes a row of its own for each invalid one."""

    def dispatch(self, request):
        statuses = []
        for method, is_valid in json.loads(request.body):
            request.method = method
            response = super().dispatch(request, is_valid)
            statuses.append(response.status_code)
            if response.status_code == 400:
                effect()
        response.data, response.status_code = statuses, 207
        return response

    def post(self, request, is_valid):
        if not is_valid:
            raise ValidationError
        effect()
        return Response(status=201)

    def put(self, request, is_valid):
        return Response()


@pytest.mark.wide
@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize("are_valid", [(True, True, False), (False, False, False)], ids=["last", "all"])
def test_an_invalid_item_of_a_list_does_not_undo_the_writes_before_it(site, mode, are_valid):
    class Charges(IdempotencyMixin, ItemByItem):
        idempotency_policy = IdempotencyPolicy(mode=mode)

    site.add(Charges.as_view())
    items = [("POST", each) for each in are_valid]
    first = site.send(body=items)
    assert_replays(site.send(body=items), first)
    assert (first.json(), rows()) == ([201 if each else 400 for each in are_valid], 3)


@pytest.mark.wide
def test_an_item_of_a_list_is_protected_after_one_that_is_not(site):
    site.add(type("Charges", (IdempotencyMixin, ItemByItem), {}).as_view())
    items = [("PUT", True), ("POST", True)]
    first = site.send(body=items)
    assert_replays(site.send(body=items), first)
    assert (first.json(), rows()) == ([200, 201], 1)


@pytest.mark.wide
@pytest.mark.parametrize("key", ["a-key", None])
def test_a_marked_handler_runs_for_each_item_of_a_list(site, key):
    class Charges(IdempotencyMixin, ItemByItem):
        @idempotent(required=False)
        def post(self, request, is_valid):
            return super().post(request, is_valid)

    site.add(Charges.as_view())
    assert (site.send(key, [("POST", True)] * 2).json(), rows()) == ([201, 201], 2)
    assert records() == (1 if key else 0)


@pytest.mark.wide
def test_no_item_of_a_list_runs_if_the_scope_has_failed_for_the_first(site):
    depths = []

    class Charges(IdempotencyMixin, ItemByItem):
        idempotency_policy = IdempotencyPolicy(scope=Mock(side_effect=[PermissionDenied, "ann"]))

        def handle_exception(self, exc):
            depths.append(len(extract_tb(exc.__traceback__)))
            return super().handle_exception(exc)

    site.add(Charges.as_view())
    assert (site.send(body=[("POST", True)] * 3).json(), rows(), records()) == ([403] * 3, 0, 0)
    assert depths[1] == depths[2], "a base class may log each traceback"


@pytest.mark.wide
def test_a_replay_does_not_give_each_item_of_a_list_the_data_of_all(site):
    seen = []

    class Charges(IdempotencyMixin, ItemByItem):
        def finalize_response(self, request, response, *args):
            if REPLAYED in response:
                seen.append(response.data)
            return super().finalize_response(request, response, *args)

    site.add(Charges.as_view())
    items = [("POST", True)] * 3
    first = site.send(body=items)
    replay = site.send(body=items)
    assert_replays(replay, first)
    assert (seen, replay.data) == ([first.json(), {}, {}], first.json())


class LoopInFront(IdempotencyMixin, APIView):
    def dispatch(self, request):
        for self.item in json.loads(request.body):
            response = super().dispatch(request)
        return response

    def post(self, request):
        effect()
        return Response(status=201)


@pytest.mark.wide
def test_a_loop_in_front_of_the_mixin_does_not_report_the_success_of_one_item_for_all(site):
    site.add(LoopInFront.as_view())
    for _ in ("first", "retry"):
        assert "Move the loop" in str(site.send(body=["a", "b"]).exc_info[1])


@pytest.mark.wide
def test_a_loop_in_front_of_the_mixin_works_if_each_item_has_its_own_key(site):
    site.add(type("Events", (LoopInFront,), {"get_idempotency_key": lambda view, *_: view.item}).as_view())
    statuses = [site.send(header, ["a", "b", "a"]).status_code for header in (None, "a-key", '"malformed')]
    assert (statuses, rows()) == ([201] * 3, 2)


@pytest.mark.wide
def test_a_loop_in_front_of_the_mixin_works_if_each_item_has_its_own_scope(site):
    site.add(type("Accounts", (LoopInFront,), {"get_idempotency_scope": lambda view, *_: view.item}).as_view())
    first = site.send(body=["a", "b"])
    assert_replays(site.send(body=["a", "b"]), first)
    assert (first.status_code, rows()) == (201, 2)


@pytest.mark.wide
@pytest.mark.parametrize("status", [402, 204], ids=["a recorded refusal", "a released success"])
def test_a_loop_in_front_of_the_mixin_goes_on_if_the_first_item_has_recorded_no_success(site, status):
    class Charges(LoopInFront):
        idempotency_policy = IdempotencyPolicy(outcomes=OutcomeRules(by_status={204: Decision.RELEASE}))

        def post(self, request):
            return Response(status=201 if self.item == "new" else status)

    site.add(Charges.as_view())
    assert (site.send(body=["a", "b"]).status_code, records()) == (status, status == 402)
    site.send("another-key", ["a", "new"])
    assert IdempotencyKey.objects.get(key="another-key").response_status == (402 if status == 402 else 201)
