"""A client means to send a key, but spells the header or the key in a way that the view does not read."""

from __future__ import annotations

import re

import pytest

from django_idempotency.keys import from_body
from tests.support.repository.recipes import run_recipe
from tests.support.repository.walkthrough import REPOSITORY

from .shared_checks import OTHER, assert_names_the_header_and_its_advice_works, warnings_in
from .site import Handling, assert_replays, problem, rows
from .table import answers
from .ways import WAYS, every_framework, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_a_key_in_another_header_is_logged_once_with_advice_that_works(site, way, caplog):
    assert_names_the_header_and_its_advice_works(site, way, caplog)


def test_each_spelling_of_the_header_in_the_reference_is_logged(site, settings, caplog):
    settings.IDEMPOTENCY = {"HEADER": "Request-Key"}
    page = (REPOSITORY / "docs/reference/headers.md").read_text(encoding="utf-8")
    spellings = re.findall(r"`([\w-]*Idempoten[\w-]*)`", page.split("## Other spellings")[1].split("##")[0])
    assert "Idempotency-Key" in spellings
    site.add(viewset(Handling(answers()), {"required": False}))
    for header in spellings:
        site.send(None, headers={header: "a-key"})
    for header, warning in zip(spellings, warnings_in(caplog), strict=True):
        assert f"from_header('Request-Key')(request) or from_header({header!r})" in warning


def test_a_key_in_another_header_is_logged_while_keys_are_only_observed(site, settings, caplog):
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    site.add(viewset(Handling(answers()), {}))
    assert site.send(None, headers=OTHER).status_code == 201
    assert "ignores the X-Idempotency-Key header" in caplog.text


@every_framework
def test_no_warning_of_another_header_if_no_key_is_lost_in_silence(site, case, way, caplog):
    for name, policy, request, status in [
        ("both headers", {"required": False}, {"key": "usual", "headers": OTHER}, 201),
        ("a policy with a key", {"required": False, "key": from_body("id")}, {"headers": OTHER}, 201),
        ("a method without protection", {"required": False}, {"method": "PUT", "headers": OTHER}, 201),
        ("an empty header", {"required": False}, {"headers": {"X-Idempotency-Key": ""}}, 201),
        ("the id from a proxy", {"required": False}, {"headers": {"X-Request-ID": "1"}}, 201),
        ("a refusal that names the header", {}, {"headers": OTHER}, 400),
    ]:
        with case(name):
            site.add(way(Handling(answers()), policy))
            assert site.send(**{"key": None} | request).status_code == status
            assert "ignores" not in caplog.text


def test_no_warning_of_another_header_if_a_method_of_the_view_reads_the_key(site, caplog):
    def get_idempotency_key(self, request, policy=None):
        return request.query_params.get("key")

    site.add(viewset(Handling(answers()), {"required": False}, get_idempotency_key=get_idempotency_key))
    assert site.send(None, headers=OTHER).status_code == 201
    assert warnings_in(caplog) == []


def test_the_recipe_for_both_headers_finds_the_records_from_before_it(site):
    site.add(viewset(Handling(answers()), {}))
    first = site.send("a-key")
    site.urlpatterns.clear()
    policy = run_recipe("roll-out.md", "either_header").either_header
    site.add(viewset(Handling(answers()), {}, idempotency_policy=policy))
    assert_replays(site.send("a-key"), first)
    assert_replays(site.send(None, headers={"X-Idempotency-Key": "a-key"}), first)
    assert problem(site.send(None, headers={"X-Idempotency-Key": "undefined"})) == "malformed-key"
    assert problem(site.send(None)) == "missing-key"
    assert rows() == 1


@every_framework
def test_the_refusal_of_a_key_with_a_space_names_it_and_quotes_help(site, way):
    site.add(way(Handling(answers()), {}))
    refused = site.send("order 1")
    assert (refused.status_code, problem(refused)) == (400, "malformed-key")
    assert re.search("a space.*double quotes", refused.json()["detail"])
    assert site.send('"order 1"').status_code == 201
