"""Views that do what one does not do, and what nobody thinks of."""

from __future__ import annotations

import contextlib
import itertools

import pytest
from django.db import connection, transaction
from django.http import HttpResponse
from django.template import engines
from django.template.response import TemplateResponse
from django.urls import path, re_path
from rest_framework.permissions import BasePermission

from .site import KEY, Handling, assert_replays, effect, problem, records, rows
from .table import answers, api_exception
from .ways import (
    Reply,
    every_framework,
    function,
    viewset,
)

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]
postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")


def says(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


class TestTransactionsByHand:
    def test_a_block_without_a_savepoint_that_fails_spoils_an_atomic_request(self, site, in_atomic_requests, mode):
        in_atomic_requests()

        def handle(call):
            effect()
            with contextlib.suppress(LookupError), transaction.atomic(savepoint=False):
                raise LookupError
            return Reply(201, {"done": True})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert problem(site.send()) == "broken-transaction"
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_savepoints_by_hand_are_the_views_own(self, site):
        def handle(call):
            effect("kept")
            here = connection.savepoint()
            effect("dropped")
            transaction.savepoint_rollback(here)
            transaction.savepoint_commit(connection.savepoint())
            return Reply(201, {"rows": rows()})

        site.add(viewset(Handling(handle), {}))
        first = site.send()
        assert first.json() == {"rows": 1}
        assert_replays(site.send(), first)

    def test_clean_savepoints_does_not_hide_ours(self, site):
        """Names begin anew after it, so the view's next savepoint could take the name of the one that undoes it."""

        def handle(call):
            effect()
            transaction.clean_savepoints()
            connection.savepoint()
            raise api_exception(402)

        site.add(viewset(Handling(handle), {"rollback_on_exception": True}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.status_code, rows()) == (402, 0)

    @postgres_only
    def test_a_raw_rollback_leaves_nothing_to_seal(self, site, mode):
        def handle(call):
            effect()
            says("ROLLBACK")
            return Reply(201, {"row": str(effect().pk)})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        response = site.send()
        # In LEASED mode the claim was committed before; what the view wrote afterwards is sealed with it.
        if mode.name == "ATOMIC":
            assert response.status_code >= 400
            assert (rows(), records()) == (0, 0)
            assert site.send().status_code == 201
        else:
            assert (response.status_code, rows(), records("sealed")) == (201, 1, 1)

    @postgres_only
    def test_a_raw_commit_and_a_success(self, site, mode):
        def handle(call):
            row = effect()
            says("COMMIT")
            return Reply(201, {"row": str(row.pk)})

        handler = Handling(handle)
        site.add(viewset(handler, {"mode": mode}))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert (handler.entered, rows()) == (1, 1)

    @postgres_only
    def test_a_raw_commit_and_a_failure_is_not_run_again_blindly(self, site):
        """Its effect stands and nobody knows its answer: the claim that became visible proves it."""

        def handle(call):
            effect()
            says("COMMIT")
            raise RuntimeError

        handler = Handling(handle)
        site.add(viewset(handler, {}))
        assert site.send().status_code == 500
        assert problem(site.send()) == "held"
        assert (handler.entered, rows()) == (1, 1)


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


class TestRendering:
    def test_what_cannot_be_rendered_has_no_effect(self, site):
        def handle(call):
            effect()
            return Reply(201, {"what": object()})

        site.add(viewset(Handling(handle, answers()), {}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_a_template_that_fails_has_no_effect(self, site):
        template = engines["django"].from_string("{{ fails }}")

        class Fails:
            def __str__(self):
                raise RuntimeError("in the template")

        def handle(call):
            effect()
            return TemplateResponse(call.django_request, template, {"fails": Fails()})

        site.add(function(Handling(handle, answers()), {}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_what_the_template_writes_belongs_to_the_effect(self, site):
        template = engines["django"].from_string("{{ writes }}")

        class Writes:
            def __str__(self):
                return str(effect().pk)

        def handle(call):
            return TemplateResponse(call.django_request, template, {"writes": Writes()}, status=201)

        handler = Handling(handle)
        site.add(function(handler, {}))
        first = site.send()
        assert_replays(site.send(), first)
        assert rows() == 1

    def test_callbacks_after_rendering_run_once(self, site):
        ran = []
        template = engines["django"].from_string("text")

        def handle(call):
            effect()
            response = TemplateResponse(call.django_request, template)
            response.add_post_render_callback(lambda response: ran.append(response.status_code))
            return response

        site.add(function(Handling(handle), {}))
        site.send()
        site.send()
        assert ran == [200]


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


class TestViewsThatCallViews:
    def test_a_protected_view_inside_another_is_loud(self, site, mode):
        inner = function(Handling(answers()), {"mode": mode}, "inner")
        site.add(function(Handling(lambda call: inner(call.django_request)), {"mode": mode}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)

    def test_a_protected_view_that_was_not_asked_for_a_key_can_be_called(self, site):
        inner = function(Handling(answers()), {"required": False, "methods": ("DELETE",)}, "inner")
        site.add(viewset(Handling(lambda call: inner(call.django_request)), {}))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)


def test_a_refusal_under_atomic_requests_takes_what_a_permission_wrote(site, in_atomic_requests):
    """As without protection: the REST framework marks the request's transaction."""

    class Refuses(BasePermission):
        def has_permission(self, request, view):
            effect("attempt")
            return False

    in_atomic_requests()
    site.add(viewset(Handling(answers()), {}, permission_classes=[Refuses]))
    assert site.send().status_code == 403
    assert (rows(), records()) == (0, 0)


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
        path("named/", view, {"option": says}),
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
