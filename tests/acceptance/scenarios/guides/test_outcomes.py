"""The rules for outcomes and the policies for secrets that the guides name: what does a retry get?"""

import gzip
from types import SimpleNamespace

import pytest
from django.db import DatabaseError, connection, transaction
from rest_framework.exceptions import APIException
from rest_framework.serializers import Serializer

from django_idempotency import Decision, IdempotencyPolicy, OutcomeRules
from django_idempotency.models import IdempotencyKey
from tests.acceptance.scenarios.site import REPLAYED, Handling, assert_replays, effect, problem, rows
from tests.acceptance.scenarios.table import answers, raises
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.databases.records import stored_response
from tests.support.repository.recipes import run_recipe

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed")]


def send_three_times(site):
    """Return the status of each response, and whether it is a replay."""
    return [(response.status_code, REPLAYED in response) for response in (site.send() for _ in range(3))]


def test_rules_by_status(site):
    policy = run_recipe("outcomes.md", "by_status={409").OrderViewSet.idempotency_policy
    site.add(viewset(Handling(answers(409), answers(404)), {}, idempotency_policy=policy))
    assert send_three_times(site) == [(409, False), (404, False), (404, True)]


def test_rules_by_exception(site):
    class OutOfStock(APIException):
        status_code = 409

    class SoldOutForGood(OutOfStock):
        pass

    rules = OutcomeRules(by_exception={OutOfStock: Decision.RELEASE, SoldOutForGood: Decision.SEAL})
    site.add(viewset(Handling(raises(OutOfStock), raises(SoldOutForGood)), {"outcomes": rules}))
    assert send_three_times(site) == [(409, False), (409, False), (409, True)]


def test_rules_by_a_function(site):
    def decide(status, exception):
        if isinstance(exception, APIException) and exception.get_codes() == "try_again":
            return Decision.RELEASE
        return None

    conflict = type("Conflict", (APIException,), {"status_code": 409})
    handler = Handling(raises(lambda: conflict(code="try_again")), raises(conflict))
    site.add(viewset(handler, {"outcomes": OutcomeRules(decide=decide)}))
    assert send_three_times(site) == [(409, False), (409, False), (409, True)]


def test_a_refusal_that_is_raised_in_an_atomic_block_is_replayed_without_its_row(site):
    class BookingSerializer(Serializer):
        def create(self, validated_data):
            return SimpleNamespace(pk=effect().pk, event=SimpleNamespace(is_overbooked=lambda: True))

    bookings = run_recipe("outcomes.md", "class BookingViewSet").BookingViewSet
    site.add(bookings.as_view({"post": "create"}, serializer_class=BookingSerializer))
    assert send_three_times(site) == [(409, False), (409, True), (409, True)]
    assert rows() == 0


def test_a_view_that_stores_no_body_runs_once(site):
    policy = IdempotencyPolicy(max_response_bytes=0)
    site.add(viewset(Handling(answers(headers={"Location": "/keys/7/"})), {}, idempotency_policy=policy))
    assert site.send().status_code == 201
    again = site.send()
    assert (problem(again), again["Location"], rows()) == ("response-not-stored", "/keys/7/", 1)
    assert IdempotencyKey.objects.get().response_body is None


def test_a_body_is_stored_compressed(site):
    site.add(viewset(Handling(answers()), {"body_codec": run_recipe("secrets.md", "COMPRESSED").COMPRESSED}))
    first = site.send()
    assert_replays(site.send(), first)
    assert gzip.decompress(stored_response().body) == first.content


def test_only_the_headers_that_are_named_are_stored(site):
    policy = IdempotencyPolicy(replay_headers=["Location", "ETag"])
    site.add(viewset(Handling(answers(headers={"ETag": '"1"', "X-Token": "a secret"})), {}, idempotency_policy=policy))
    assert site.send()["X-Token"] == "a secret"
    assert site.send()["ETag"] == '"1"'
    assert "a secret" not in str(stored_response().headers)


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="its triggers always report a violated constraint")
@pytest.mark.parametrize("as_constraint", [False, True])
def test_a_refusal_by_a_trigger_is_recorded_only_if_it_reports_a_violated_constraint(site, as_constraint):
    refusals = {
        "postgresql": ("DO $$BEGIN RAISE 'no funds'; END$$", "DO $$BEGIN RAISE check_violation; END$$"),
        "mysql": ("SIGNAL SQLSTATE '45000'", "SIGNAL SQLSTATE '23000' SET MYSQL_ERRNO = 4025"),
    }

    def decline(call):
        with pytest.raises(DatabaseError), transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(refusals[connection.vendor][as_constraint])
        return Reply(402)

    site.add(viewset(Handling(decline), {}))
    assert send_three_times(site) == [(402, False), (402, as_constraint), (402, as_constraint)]
