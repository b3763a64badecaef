"""Projects render exceptions as they like. What was raised says whether another attempt can succeed."""

import pytest
from django.core.exceptions import ValidationError
from django.db import OperationalError
from django.http import Http404
from rest_framework.exceptions import APIException, NotFound, ValidationError as RestValidationError
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy
from django_idempotency.admin.story import summarize
from django_idempotency.core.errors import KeyReused
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.storage.ages import with_ages
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import assert_replays, effect, records, rows

pytestmark = pytest.mark.usefixtures("committed")


class Declined(Exception):
    pass


def view(errors, rendered, **policy):
    """A view that raises ``errors``, one at each attempt, and has them rendered with the status ``rendered``."""

    class Charge(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(**policy)

        def get_exception_handler(self):
            return lambda error, context: Response({"code": type(error).__name__}, status=rendered)

        def post(self, request):
            effect()
            if errors:
                raise errors.pop()
            return Response({"code": "paid"}, status=201)

    return Charge.as_view()


class _LockNotAvailable(Exception):
    sqlstate = "55P03"


def busy():
    error = OperationalError("lock not available")
    error.__cause__ = _LockNotAvailable()
    return error


@pytest.mark.parametrize(
    ("error", "rendered"),
    [(Http404(), 200), (ConnectionError(), 200), (ValidationError("no"), 422), (busy(), 409)],
    ids=["not found, in an envelope", "any error, in an envelope", "a model's validation", "busy"],
)
def test_an_error_that_can_pass_leaves_the_key_free(site, error, rendered):
    site.add(view([error], rendered, rollback_on_exception=True))
    assert site.send().status_code == rendered
    assert (rows(), records()) == (0, 0)
    assert site.send().json() == {"code": "paid"}


@pytest.mark.parametrize(
    ("error", "rendered"),
    [(Http404(), 200), (ValidationError("no"), 422), (busy(), 409)],
    ids=["not found, in an envelope", "a model's validation", "busy"],
)
def test_a_refusal_that_can_pass_keeps_its_writes_and_can_be_corrected(site, error, rendered):
    site.add(view([error], rendered))
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, rows()) == (rendered, 1)
    assert site.send(body={"corrected": True}).json() == {"code": "paid"}


def test_a_crash_in_an_envelope_is_rolled_back_and_leaves_the_key_free(site):
    site.add(view([ConnectionError()], 200))
    assert (site.send().json(), rows(), records()) == ({"code": "ConnectionError"}, 0, 0)
    assert site.send().json() == {"code": "paid"}


@pytest.mark.wide
def test_an_error_whose_text_needs_a_row_that_is_rolled_back_leaves_the_view(site):
    class OutOfStock(Exception):
        def __str__(self):
            return f"{Transfer.objects.get()} is out of stock"

    @idempotent_view(endpoint="order")
    def order(request):
        effect()
        raise OutOfStock

    site.add(order)
    assert site.send().exc_info[0] is OutOfStock


@pytest.mark.wide
def test_support_is_not_told_that_a_decline_in_an_envelope_went_through(site):
    site.add(view([type("PaymentRequired", (APIException,), {"status_code": 402})()], 200))
    first = site.send()
    assert_replays(site.send(), first)
    record = with_ages(IdempotencyKey.objects.all()).get()
    assert summarize(record).title == "Answered without a result"


class Unprocessable(RestValidationError):
    status_code, default_code = 422, "unprocessable"


@pytest.mark.parametrize("error", [Unprocessable, type("ValidationError", (ValueError,), {})], ids=["own", "pydantic"])
def test_any_validation_error_with_status_422_leaves_the_key_free(site, error):
    site.add(view([error()], 422, rollback_on_exception=True))
    assert [site.send().status_code, site.send().status_code] == [422, 201]


def test_a_conflict_that_says_when_to_come_again_leaves_the_key_free(site):
    responses = [Response({}, status=409, headers={"Retry-After": "1"}), Response({}, status=201)]

    class Charge(IdempotencyMixin, APIView):
        def post(self, request):
            return responses.pop(0)

    site.add(Charge.as_view())
    conflict, created = site.send(), site.send()
    assert [conflict.status_code, created.status_code] == [409, 201]
    assert_replays(site.send(), created)


@pytest.mark.parametrize(("rolls_back", "kept"), [(False, 2), (True, 0)], ids=["kept", "undone"])
def test_a_decline_is_recorded_and_ends_alike_on_every_database(
    site, other, in_atomic_requests, mode, rolls_back, kept
):
    """This exception handler does not call ``set_rollback()``, so ATOMIC_REQUESTS commits."""

    class Pay(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(mode=mode, rollback_on_exception=rolls_back)

        def get_exception_handler(self):
            return lambda error, context: Response({}, status=402)

        def post(self, request):
            effect()
            Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)
            raise Declined

    in_atomic_requests()
    in_atomic_requests(alias=other)
    site.add(Pay.as_view())
    first = site.send()
    assert (first.status_code, rows()) == (402, kept)
    assert_replays(site.send(), first)


def test_an_exception_handler_that_makes_up_for_the_error_keeps_what_it_wrote(site, mode):
    class Upsert(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(mode=mode)

        def post(self, request):
            raise NotFound

        def handle_exception(self, exc):
            return Response({"memo": effect().memo}, status=201)

    site.add(Upsert.as_view())
    first = site.send()
    assert (first.status_code, rows()) == (201, 1)
    assert_replays(site.send(), first)


def test_the_exception_handler_gets_the_refusal_of_a_function_as_it_was(site):
    site.add(view([KeyReused()], 409))
    assert (site.send().json(), rows()) == ({"code": "KeyReused"}, 1)
