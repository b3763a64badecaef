"""A policy's own scope, also one that fails or says nothing, and its own name for the endpoint."""

import pytest
from django.db import connection

from tests.acceptance.scenarios.site import Handling, assert_replays, problem, records
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import every_framework, function, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


class TestWhatAPolicyCalls:
    def test_a_scope_that_fails(self, site):
        def scope(request):
            raise LookupError("no tenant")

        handler = Handling(answers())
        site.add(viewset(handler, {"scope": scope}))
        assert site.send().status_code == 500
        assert (handler.entered, records()) == (0, 0)
        assert not connection.in_atomic_block

    def test_a_scope_that_is_no_text(self, site):
        handler = Handling(answers())
        site.add(function(handler, {"scope": lambda request: b"tenant"}))
        assert site.send().status_code == 500
        assert (handler.entered, records()) == (0, 0)

    @pytest.mark.parametrize("answer", [None, "  "])
    def test_a_scope_that_says_nothing_refuses(self, site, answer):
        handler = Handling(answers())
        site.add(function(handler, {"scope": lambda request: answer}))
        response = site.send()
        assert (response.status_code, problem(response)) == (403, "anonymous-scope")
        assert handler.entered == 0

    def test_a_scope_of_odd_characters_is_only_a_scope(self, site):
        site.add(function(Handling(answers()), {"scope": lambda request: request.headers["X-Tenant"]}))
        for tenant in ("a b", "a%20b", "caf\u00e9", "a:b", "x" * 5000):
            first = site.send(headers={"X-Tenant": tenant})
            assert first.status_code == 201, tenant
            assert_replays(site.send(headers={"X-Tenant": tenant}), first)
        assert records() == 5

    @every_framework
    def test_a_person_with_a_scope_in_common_does_not_get_anothers_answer(self, site, way):
        site.add(way(Handling(answers()), {"scope": lambda request: "the office"}))
        first = site.send(user="ann")
        other = site.send(user="ben")
        assert problem(other) == "key-reused"
        assert_replays(site.send(user="ann"), first)

    @every_framework
    def test_a_name_for_the_operation_outlives_the_view(self, site, way):
        handler = Handling(answers())
        old, new = (way(handler, {"endpoint": "shop.charge"}, name) for name in ("old", "new"))
        site.add(old)
        first = site.send()
        site.urlpatterns.clear()
        site.add(new)
        assert_replays(site.send(), first)
        assert handler.entered == 1
