"""What protection makes of a request's method, of a quoted key, and of the arguments of its route."""

import itertools

import pytest
from django.http import HttpResponse
from django.urls import path, re_path

from tests.acceptance.scenarios.site import KEY, Handling, assert_replays, effect, problem, records
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, every_framework, function

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


class TestMethods:
    @every_framework
    def test_safe_methods_never_look_at_the_key(self, site, way):
        site.add(way(Handling(lambda call: Reply(200, {"read": True})), {}))
        for method, key in itertools.product(("GET", "HEAD", "OPTIONS"), ("k", "k", "a,b")):
            response = site.send(key, method=method)
            assert response.status_code == 200, (method, key)
            assert "Idempotent-Replayed" not in response.headers, (method, key)
        assert records() == 0


class TestQuotedKeys:
    def test_parameters_are_no_part_of_the_key(self, site):
        site.add(function(Handling(answers()), {}))
        first = site.send('"a key, with a comma"')
        assert_replays(site.send('"a key, with a comma"'), first)
        assert_replays(site.send('"a key, with a comma";attempt=2'), first)


def test_url_arguments_count_and_one_that_is_absent_too(site):
    def handle(*args):
        return answers()(None)

    view = function(handle, {})
    site.urlpatterns.append(re_path(r"^things/(?P<thing>[0-9]+)/(?P<part>\w+)?$", view))
    first = site.send(to="/things/1/")
    assert_replays(site.send(to="/things/1/"), first)
    assert problem(site.send(to="/things/1/a")) == "key-reused"
    assert problem(site.send(to="/things/2/")) == "key-reused"


def test_an_option_of_a_route_that_another_worker_could_not_compare_stops_a_request_before_the_view(site):
    handler = Handling(answers())
    view = function(lambda *args: handler(None), {})
    site.urlpatterns += [
        path("named/", view, {"option": effect}),
        path("unnamed/", view, {"option": lambda: None}),
    ]
    assert site.send(to="/unnamed/").status_code == 500
    assert (handler.entered, records()) == (0, 0)
    first = site.send(to="/named/")
    assert first.status_code == 201
    assert_replays(site.send(to="/named/"), first)


def test_the_header_reaches_the_view(site):
    """A view may log it or pass a key of its own on; ours does not take it away."""
    site.add(function(Handling(lambda call: HttpResponse(call.request.headers[KEY])), {}))
    assert site.send('"quoted"').content == b'"quoted"'
