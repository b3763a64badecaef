"""A client sends its key under another name than the usual one, or spells the key wrongly."""

import re

import pytest
from asgiref.sync import async_to_sync

from django_idempotency import IdempotencyPolicy, testing
from django_idempotency.keys import from_body, from_header
from tests.acceptance.scenarios.shared_checks import OTHER, assert_reads_the_other_header
from tests.acceptance.scenarios.site import Handling, assert_replays, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import WAYS, every_framework, function, viewset
from tests.support.repository.walkthrough import REPOSITORY

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
@pytest.mark.parametrize("required", [False, True])
def test_a_key_in_another_header_is_read(site, way, required):
    assert_reads_the_other_header(site, way, required=required)


def test_each_spelling_of_the_header_in_the_reference_is_read(site, settings):
    settings.IDEMPOTENCY = {"HEADER": "Request-Key"}
    page = (REPOSITORY / "docs/reference/headers.md").read_text(encoding="utf-8")
    spellings = re.findall(r"`([\w-]*Idempoten[\w-]*)`", page.split("## Other spellings")[1].split("##")[0])
    assert "Idempotency-Key" in spellings
    site.add(viewset(Handling(answers()), {"required": False}))
    first = site.send(None, headers={"Request-Key": "a-key"})
    for header in spellings:
        assert_replays(site.send(None, headers={header: "a-key"}), first)


def test_a_key_in_another_header_is_observed(site, settings, heard):
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    site.add(viewset(Handling(answers()), {}))
    assert site.send(None, headers=OTHER).status_code == 201
    assert (heard.take(), records()) == (["observed"], 0)


@every_framework
def test_the_usual_header_wins(site, way):
    site.add(way(Handling(answers()), {}))
    first = site.send("usual", headers=OTHER)
    assert_replays(site.send("usual", headers={"X-Idempotency-Key": "undefined"}), first)
    assert site.send("another", headers=OTHER).status_code == 201
    assert rows() == 2


@every_framework
def test_a_header_that_has_no_key_of_the_view_is_ignored(site, case, way):
    for name, policy, headers in [
        ("a policy with a key", {"key": from_body("id")}, OTHER),
        ("an empty header", {}, {"X-Idempotency-Key": ""}),
        ("the id from a proxy", {}, {"X-Request-ID": "1"}),
    ]:
        with case(name):
            site.add(way(Handling(answers()), {"required": False} | policy))
            assert [site.send(None, headers=headers).status_code for _ in range(2)] == [201, 201]
            assert (rows(), records()) == (2, 0)


def test_a_method_of_the_view_that_reads_the_key_decides_alone(site):
    def get_idempotency_key(self, request, policy=None):
        return request.query_params.get("key")

    site.add(viewset(Handling(answers()), {"required": False}, get_idempotency_key=get_idempotency_key))
    assert site.send(None, headers=OTHER).status_code == 201
    assert records() == 0


@every_framework
def test_the_refusal_of_a_key_names_the_header_that_has_it(site, way):
    site.add(way(Handling(answers()), {}))
    refused = site.send(None, headers={"X-Idempotency-Key": "undefined"})
    assert problem(refused) == "malformed-key"
    assert "the X-Idempotency-Key header" in refused.json()["detail"]


def test_the_test_clients_add_no_key_that_would_hide_the_one_in_another_header(site):
    site.add(function(Handling(answers()), {"scope": lambda request: "shop"}))
    first = testing.Client().post("/things/", "{}", "application/json", headers=OTHER)
    again = async_to_sync(testing.AsyncClient().post)("/things/", "{}", "application/json", headers=OTHER)
    assert_replays(again, first)


def test_a_key_function_for_both_headers_finds_the_records_from_before_it(site):
    def read_key(request):
        return from_header("Idempotency-Key")(request) or from_header("Retry-Token")(request)

    site.add(viewset(Handling(answers()), {}))
    first = site.send("a-key")
    site.urlpatterns.clear()
    policy = IdempotencyPolicy(key=read_key)
    site.add(viewset(Handling(answers()), {}, idempotency_policy=policy))
    assert_replays(site.send("a-key"), first)
    assert_replays(site.send(None, headers={"Retry-Token": "a-key"}), first)
    assert problem(site.send(None, headers={"Retry-Token": "undefined"})) == "malformed-key"
    assert problem(site.send(None)) == "missing-key"
    assert rows() == 1


@every_framework
def test_the_refusal_of_a_key_with_a_space_names_it_and_quotes_help(site, way):
    site.add(way(Handling(answers()), {}))
    refused = site.send("order 1")
    assert (refused.status_code, problem(refused)) == (400, "malformed-key")
    assert re.search("a space.*double quotes", refused.json()["detail"])
    assert site.send('"order 1"').status_code == 201
