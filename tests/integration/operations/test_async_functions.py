"""Asynchronous functions as steps, resolvers and ``@once`` functions, and asynchronous callers."""

import asyncio
from uuid import uuid4

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.http import JsonResponse

from django_idempotency import IdempotencyMode
from django_idempotency.awaiting import acall
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.core.policy import PolicyError
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.operations import Declined, Happened, MisusedOperation, operation
from django_idempotency.testing.lost_answers import LostAnswers
from tests.support.payments.orders import by_order, sweep_now
from tests.support.timing.leases import states

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("no_operations")]


async def write(name):
    return (await Group.objects.acreate(name=name)).name


async def time_out(*_):
    raise TimeoutError


def written():
    return sorted(Group.objects.values_list("name", flat=True))


def test_each_kind_of_step_awaits_what_its_lambda_returns():
    @by_order
    def pay(op, order):
        results = op.phase("reserve", lambda: write("a")) + op.call("charge", lambda key: write("b"))
        return op.finish(lambda: write(results))

    assert [pay(7).data, pay(7).data] == ["ab", "ab"]
    assert written() == ["a", "ab", "b"]


def test_an_asynchronous_call_can_decline():
    async def decline(key):
        raise Declined("no funds")

    @by_order
    def pay(op, order):
        with pytest.raises(Declined) as declined:
            op.call("charge", decline)
        return op.finish(lambda: declined.value.result, status=402)

    assert pay(7).data == "no funds"


@pytest.mark.parametrize("as_phase", [True, False])
def test_an_error_rolls_back_what_a_coroutine_wrote(as_phase):
    async def fail(order=None):
        await write("a")
        raise KeyError("no such order")

    protect = once(key="{order}", name=str(uuid4()))
    pay = by_order(lambda op, order: op.phase("reserve", fail)) if as_phase else protect(fail)
    with pytest.raises(KeyError, match="no such order"):
        async_to_sync(acall)(pay, 7)
    assert written() == states() == []


@pytest.mark.parametrize(("step", "names"), [("phase", ["a"]), ("call", ["a"]), ("finish", [])])
def test_a_coroutine_in_the_place_of_a_function_is_refused_and_holds_no_key(step, names):
    with pytest.raises(MisusedOperation, match="takes a function, not coroutine"):
        by_order(lambda op, order: getattr(op, step)(*names, write("a")))(7)
    assert written() == states() == []


@pytest.mark.parametrize(("function", "void"), [(time_out, None), (lambda op: None, time_out)])
def test_an_operation_or_void_that_is_asynchronous_itself_is_refused(function, void):
    with pytest.raises(PolicyError, match="not async def"):
        operation("pay", void=void)(function)


def test_a_sweeper_awaits_the_resolver_and_the_remaining_steps():
    async def look_up(record):
        return Happened("found")

    def pay(op, order):
        charge = op.call("charge", time_out)
        op.call("notify", lambda key: write("notified"))
        return op.finish(lambda: write(charge))

    with pytest.raises(OutcomeUnknown):
        by_order(pay, resolver=look_up)(7)
    sweep_now()
    assert (written(), states()) == (["found", "notified"], ["sealed"])


@pytest.mark.parametrize("as_call", [True, False])
def test_the_work_of_a_cancelled_caller_is_finished_and_recorded(as_call):
    callers = []

    async def work(order):
        callers[0].cancel()
        for _ in range(10):
            await asyncio.sleep(0)
        return await write("a")

    @by_order
    def pay(op, order):
        charge = op.call("charge", work)
        return op.finish(lambda: charge)

    async def cancel():
        running = acall(pay, 7) if as_call else once(key="{order}", name=str(uuid4()))(work)(7)
        callers.append(asyncio.ensure_future(running))
        await asyncio.wait(callers)

    async_to_sync(cancel)()
    assert callers[0].cancelled()
    assert (written(), states()) == (["a"], ["sealed"])


def test_gathered_functions_share_no_transaction_and_run_once_for_each_key():
    @once(key="{name}", name=str(uuid4()))
    async def create(name):
        await write(name)
        return {"a": 1, "b": 2}[name]

    async def gather():
        return await asyncio.gather(*map(create, "xaba"), return_exceptions=True)

    assert async_to_sync(gather)()[1:] == [1, 2, 1]
    assert written() == ["a", "b"]


def test_the_test_kit_loses_the_answer_of_an_asynchronous_call_after_it_is_sent():
    pay = by_order(lambda op, order: op.call("charge", lambda key: write("a")))
    with LostAnswers(Group.objects.count, int).losing() as lost, pytest.raises(OutcomeUnknown):
        pay(7)
    assert (lost, written()) == (["charge"], ["a"])


def test_an_asynchronous_view_that_awaits_an_operation_opens_one_ticket(async_rf, admin_user):
    async def ask_helpdesk(subject, key):
        return {"id": await write(key)}

    @operation("shop.open_ticket", downstream_takes_keys=True)
    def open_ticket(op, *, subject):
        ticket = op.call("open", lambda key: ask_helpdesk(subject, key))
        return op.finish(lambda: ticket)

    @idempotent_view(mode=IdempotencyMode.PHASED, endpoint="shop.ask_for_help")
    async def ask_for_help(request):
        answer = await acall(open_ticket, subject="Please call me back")
        return JsonResponse(answer.data, status=answer.status)

    def send():
        request = async_rf.post("/", {}, "application/json", headers={"Idempotency-Key": "order-7"})
        request.user = admin_user
        return async_to_sync(ask_for_help)(request)

    first, again = send(), send()
    assert (first.status_code, first.content) == (201, again.content)
    assert len(written()) == 1
