"""Code around a view gets its exception while the claim is open. The generated surroundings play the usual cases."""

import json
from functools import wraps

import pytest
from django.contrib import messages
from django.db import connection
from django.http import Http404, HttpResponseRedirect, JsonResponse

from django_idempotency import IdempotencyMode
from tests.acceptance.scenarios.kinds_of_write import execute
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.surroundings import read_setting
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import function

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

AT_MOST_ONCE = {"mode": IdempotencyMode.AT_MOST_ONCE}


def write_and_raise(error):
    def handler(call):
        effect()
        raise error

    return handler


def catching(view, answer):
    @wraps(view)
    def wrapper(request):
        try:
            return view(request)
        except (Http404, ValueError) as error:
            return answer(request, error)

    return wrapper


def test_a_caught_400_is_replayed_and_may_be_corrected(site):
    handler = Handling(write_and_raise(ValueError), answers())
    site.add(catching(function(handler, AT_MOST_ONCE), lambda *_: JsonResponse({}, status=400)))
    first = site.send()
    assert_replays(site.send(), first)
    assert (site.send(body={"amount": 2}).status_code, handler.entered) == (201, 2)


@pytest.mark.parametrize("atomic_requests", [False, True])
@pytest.mark.parametrize("chosen", ["atomic", "leased", "at_most_once"])
def test_a_replay_does_not_get_a_second_envelope(site, in_atomic_requests, chosen, atomic_requests):
    in_atomic_requests(atomic_requests)
    handler = Handling(write_and_raise(Http404), answers())
    view = catching(function(handler, {"mode": chosen}), lambda *_: JsonResponse({"found": False}, status=404))

    @wraps(view)
    def in_envelope(request):
        response = view(request)
        return JsonResponse({"data": json.loads(response.content)}, status=response.status_code)

    site.add(in_envelope)
    first = site.send()
    assert (first.json(), rows()) == ({"data": {"found": False}}, 1)
    assert_replays(site.send(), first)
    assert site.send(body={"amount": 2}).status_code == 201


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_message_is_kept_unless_the_client_gets_the_error_page_that_shows_it(site, mode, is_caught):
    def show_messages(request, exception=None):
        return JsonResponse([str(each) for each in messages.get_messages(request)], safe=False, status=404)

    def refuse(call):
        messages.info(call.request, "Your basket is kept.")
        write_and_raise(Http404)(call)

    def redirect(request, error):
        messages.error(request, "That product is gone.")
        return HttpResponseRedirect("/basket/")

    view = function(refuse, {"mode": mode})
    site.add(catching(view, redirect) if is_caught else view)
    site.add(show_messages, "basket")
    site.handler404 = show_messages
    first, basket = site.send(), site.client("ann").get("/basket/").json()
    if is_caught:
        assert basket == ["Your basket is kept.", "That product is gone."]
    else:
        assert (first.json(), basket) == (["Your basket is kept."], [])


def test_a_report_of_a_caught_crash_outlasts_the_rollback(site, mode):
    def report(request, error):
        effect("report")
        return JsonResponse({}, status=400)

    site.add(catching(function(write_and_raise(ValueError), {"mode": mode}), report))
    assert (site.send().status_code, rows(), records()) == (400, 1, 0)


def test_a_second_try_in_the_same_request_begins_with_a_clean_transaction(site, mode, in_atomic_requests):
    in_atomic_requests()
    view = function(Handling(write_and_raise(Http404), answers()), {"mode": mode})
    site.add(catching(view, lambda request, _: view(request)))
    first = site.send()
    assert (first.status_code, rows()) == (201, 1)
    assert_replays(site.send(), first)


def test_a_second_try_in_the_same_request_does_not_run_at_most_once(site):
    handler = Handling(write_and_raise(ValueError), answers())
    view = function(handler, AT_MOST_ONCE)
    site.add(catching(view, lambda request, _: view(request)))
    assert (problem(site.send()), problem(site.send()), handler.entered) == ("interrupted", "interrupted", 1)


@pytest.mark.skipif(connection.vendor != "postgresql", reason="this is about PostgreSQL")
def test_a_tenant_that_the_caller_resets_stays_reset_after_a_rollback(site, mode, in_atomic_requests):
    in_atomic_requests()
    view = function(write_and_raise(Http404), {"mode": mode})

    @wraps(view)
    def in_tenant(request):
        execute("SET app.tenant = 'seven'")
        try:
            return view(request)
        finally:
            execute("RESET app.tenant")

    site.add(catching(in_tenant, lambda *_: JsonResponse({}, status=500)))
    assert (site.send().status_code, rows(), read_setting("app.tenant")) == (500, 0, "")
