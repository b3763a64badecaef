"""The test kit shows the mistakes in an operation, its resolver and its void."""

from unittest.mock import Mock

import pytest
from django.http import JsonResponse
from django.urls import path

from django_idempotency import IdempotencyMode
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.operations import DidNotHappen, Happened, NotStorable, operation
from django_idempotency.testing import RetrySafety, recover_operations, run_operation
from example_project.payments.models import Transfer

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("db", "no_operations")]


class Bank(dict):
    def charge(self, key):
        return self.setdefault(key, {"id": len(self)})

    def find(self, record):
        key = record.progress.open_call.key
        return Happened(self[key]) if key in self else DidNotHappen()


def declare(send, **options):
    @operation("tests.pay", **options)
    def pay(op):
        charge = op.call("charge", send)
        return op.finish(lambda: Transfer.objects.create(kind=Transfer.Kind.DEPOSIT) and charge["id"])

    return pay


@pytest.mark.parametrize(("send", "error"), [(Mock(side_effect=NameError), NameError), (Mock(), NotStorable)])
def test_a_mistake_in_a_call_raises_in_the_test(send, error):
    with pytest.raises(error):
        run_operation(declare(send))


def test_an_operation_under_once_is_recovered_at_once_and_raises_the_error_of_its_resolver():
    resolver = Mock(side_effect=[KeyError("no such charge"), Happened({"id": 7})])
    pay = once(key=lambda: "job", name="tests.kit")(declare(Mock(side_effect=TimeoutError), resolver=resolver))
    with pytest.raises(TimeoutError):
        run_operation(pay)
    with pytest.raises(KeyError, match="no such charge"):
        recover_operations()
    assert [answer.data for answer in recover_operations()] == [7]
    assert run_operation(pay).replayed


@pytest.fixture(params=[True, False], ids=["keys", "no keys"])
def check(request, settings):
    def check(bank, **options):
        pay = declare(bank.charge, downstream_takes_keys=request.param, **options)
        protect = idempotent_view(mode=IdempotencyMode.PHASED, scope=lambda _: "ann", endpoint="pay")
        view = protect(lambda _: JsonResponse(pay().data, safe=False))
        settings.ROOT_URLCONF = type("urls", (), {"urlpatterns": [path("pay/", view)]})
        return RetrySafety().check("/pay/", {}, effects=Transfer.objects.count, outside=bank.__len__, at_once=1)

    return check


def test_retry_safety_runs_a_working_resolver_and_void(check):
    def void(op):
        op.call("cancel", lambda _: bank.pop(op.open_call.key))
        return op.finish(dict, status=409)

    bank = Bank()
    report = str(check(bank, resolver=bank.find, void=void))
    assert "result of its resolver" in report
    assert "whose void has run" in report
    assert (len(bank), Transfer.objects.count()) == (1, 1)


@pytest.mark.parametrize(
    ("answers", "message"),
    [
        ([NameError("bank")] * 2, "has raised NameError"),
        ([None] * 2, "must return Happened"),
        ([DidNotHappen()] * 2, "DidNotHappen after the call had succeeded"),
        ([Happened({"id": 0})] * 2, "before the call was sent"),
        ([DidNotHappen(), Happened({"id": 0}, declined=True)], "unlike the call"),
        ([DidNotHappen(), Happened({"number": 0})], "No retry succeeds"),
    ],
)
def test_retry_safety_fails_for_a_broken_resolver(check, answers, message):
    with pytest.raises(AssertionError, match=message):
        check(Bank(), resolver=Mock(side_effect=answers))


def test_retry_safety_fails_for_a_broken_void(check):
    with pytest.raises(AssertionError, match="the void fails: AttributeError"):
        check(Bank(), void=lambda op: op.cancel())
