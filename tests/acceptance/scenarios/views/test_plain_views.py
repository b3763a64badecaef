"""Plain Django views: who may ask is said by decorators above ours, and people are answered in HTML."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import wraps

import pytest
import wrapt
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.admin import AdminSite
from django.contrib.auth.decorators import login_required, permission_required
from django.contrib.auth.models import User
from django.db import transaction
from django.http import Http404, HttpResponse
from django.test import Client, RequestFactory
from django.utils import translation
from django.utils.decorators import method_decorator
from django.views import View
from django.views.decorators.csrf import csrf_exempt

from django_idempotency.awaiting import to_async, to_sync
from django_idempotency.http import idempotent_view
from tests.acceptance.scenarios.site import KEY, Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, async_function, function

pytestmark = pytest.mark.usefixtures("committed")


@wrapt.decorator
def traced(wrapped, instance, args, kwargs):
    """Puts a proxy in the place of a function or a method, as monitoring does."""
    return wrapped(*args, **kwargs)


class TestAccess:
    @pytest.mark.parametrize("way", [function, async_function])
    def test_a_login_above_is_asked_for_on_replays_too(self, site, way):
        handler = Handling(answers())
        site.add(login_required(way(handler, {})))
        assert site.send(user=None).status_code == 302
        first = site.send()
        assert_replays(site.send(), first)
        User.objects.update(is_active=False)
        refused = site.send()
        assert refused.status_code == 302
        assert refused.content == b""
        User.objects.update(is_active=True)
        assert_replays(site.send(), first)
        assert (handler.entered, records("sealed")) == (1, 1)

    @pytest.mark.full
    def test_a_login_above_is_recognized_where_monitoring_has_replaced_the_dispatch(self, site, monkeypatch):
        monkeypatch.setattr(View, "dispatch", traced(View.dispatch))

        @method_decorator([login_required, idempotent_view], name="dispatch")
        class Things(View):
            def post(self, request):
                return HttpResponse(str(effect().pk))

        site.add(Things.as_view())
        first = site.send()
        assert_replays(site.send(), first)

    def test_a_permission_that_was_never_given(self, site):
        handler = Handling(answers())
        site.add(permission_required("payments.add_charge", raise_exception=True)(function(handler, {})))
        assert site.send().status_code == 403
        assert (handler.entered, records()) == (0, 0)

    def test_a_form_without_its_token_is_refused_before_the_key(self, site):
        handler = Handling(answers())
        site.add(function(handler, {}), "guarded")
        site.add(csrf_exempt(function(handler, {}, "open")), "open")
        strict = Client(enforce_csrf_checks=True, raise_request_exception=False)
        strict.force_login(User.objects.create(username="ann"))
        assert strict.post("/guarded/", {"a": 1}, headers={KEY: "k"}).status_code == 403
        assert (handler.entered, records()) == (0, 0)
        assert strict.post("/open/", {"a": 1}, headers={KEY: "k"}).status_code == 201

    def test_methods_of_one_class_under_terms_of_their_own(self, site):
        class Things(View):
            @method_decorator(idempotent_view(required=False))
            def post(self, request):
                return HttpResponse(str(effect().pk))

            @method_decorator(idempotent_view(methods=("PUT",)))
            def put(self, request):
                return HttpResponse(str(effect().pk))

        site.add(Things.as_view())
        assert site.send(None).status_code == 200
        assert problem(site.send(None, method="PUT")) == "missing-key"
        posted, put = site.send(), site.send(method="PUT")
        assert_replays(site.send(), posted)
        assert_replays(site.send(method="PUT"), put)
        assert rows() == 3


@pytest.mark.wide
def test_what_a_decorator_keeps_may_change_and_is_searched_only_once():
    hits: dict[str, int] = {}

    class Address(str):
        __slots__ = ()

        def __hash__(self):
            hits[f"address {len(hits)}"] = 1  # as a request in another thread does
            return 0

    def throttle(view):
        return wraps(view)(lambda request: HttpResponse(status=429) if "blocked" in hits else view(request))

    @idempotent_view
    @method_decorator(throttle, name="dispatch")
    class Things(View):
        def get(self, request):
            return HttpResponse(str(len(hits)))

    hits[Address()] = 1
    first, second = (Things.as_view()(RequestFactory().get("/")) for _ in range(2))
    assert first.content == second.content


@pytest.mark.wide
def test_a_method_that_has_passed_does_not_vouch_for_another():
    class Things(View):
        @method_decorator(idempotent_view)
        def get(self, request):
            return HttpResponse()

        @method_decorator(idempotent_view)
        @method_decorator(login_required)
        def post(self, request):
            return HttpResponse()

    assert Things.as_view()(RequestFactory().get("/")).status_code == 200
    for _ in range(2):
        with pytest.raises(TypeError, match="checks access"):
            Things.as_view()(RequestFactory().post("/"))


def test_code_around_an_asynchronous_view_sees_what_it_set_in_its_context(site):
    def answer(call):
        translation.activate("fr")
        return Reply()

    view = async_function(answer, {})

    async def around(request):
        response = await view(request)
        response["X-Language"] = translation.get_language()
        return response

    site.add(around)
    assert site.send().headers["X-Language"] == "fr"


class TestPeople:
    def test_a_browser_is_told_in_html(self, site):
        site.add(function(Handling(answers()), {}))
        accepts = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
        response = site.send(None, headers={"Accept": accepts})
        assert (response.status_code, response.headers["Content-Type"]) == (400, "text/html; charset=utf-8")
        assert b"Idempotency-Key" in response.content

    def test_a_program_is_told_in_problem_json(self, site):
        site.add(function(Handling(answers()), {}))
        for accepts in ("*/*", "application/json", "application/problem+json", "", "text/html;q=0.1, */*"):
            assert problem(site.send(None, headers={"Accept": accepts})) == "missing-key", accepts

    @pytest.mark.parametrize(
        "accepts",
        ["text/html;a*=bogus''%41", "text/html," * 100, pytest.param("text/csv;a*0=x;a*=y", marks=pytest.mark.wide)],
        ids=["charset", "long", "parts"],
    )
    def test_a_client_whose_accept_header_no_browser_would_send_gets_problem_json(self, site, accepts):
        site.add(function(Handling(answers()), {}))
        assert problem(site.send(None, headers={"Accept": accepts})) == "missing-key"

    def test_what_the_client_sent_is_never_markup(self, site):
        site.add(function(Handling(answers()), {}))
        for key in ("<script>alert(1)</script>,", '"<b>'):
            response = site.send(key, headers={"Accept": "text/html"})
            assert response.status_code == 400
            assert b"<script>" not in response.content
            assert b"<b>" not in response.content


def test_without_a_key_a_task_of_an_asynchronous_view_can_query_after_it():
    @idempotent_view(endpoint="feeding", required=False)
    async def view(request):
        async def query_later():
            await request.is_answered.wait()
            return await sync_to_async(lambda: "rows")()  # as each asynchronous query does

        request.task = asyncio.create_task(query_later())
        return HttpResponse()

    async def serve(request):
        request.is_answered = asyncio.Event()
        await view(request)
        request.is_answered.set()
        return await request.task

    assert asyncio.run(serve(RequestFactory().post("/"))) == "rows"


def test_under_wsgi_a_request_does_not_run_in_the_event_loop_of_another_one():
    """That one would cancel it when it ends. Only versions of asgiref before 3.12 can get this wrong."""

    async def view(is_first):
        loops.append(asyncio.get_running_loop())
        if is_first:
            await asyncio.wrap_future(workers.submit(lambda: async_to_sync(guarded)(False)))
        return HttpResponse()

    loops, guarded = [], to_async(to_sync(view))
    with ThreadPoolExecutor(1) as workers:
        async_to_sync(guarded)(True)
    assert len(set(loops)) == 2


def test_a_subclass_of_a_protected_view_may_check_access_by_a_decorator(site):
    @idempotent_view
    class Order(View):
        def post(self, request):
            return HttpResponse(effect().memo, status=201)

    @method_decorator(login_required, name="dispatch")
    class OrderOfMember(Order):
        pass

    site.add(OrderOfMember.as_view())
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, site.send(user=None).status_code, rows()) == (201, 302, 1)


def test_another_base_of_a_subclass_still_checks_access(site):
    class ForStaff(View):
        def dispatch(self, request):
            return super().dispatch(request) if request.user.is_staff else HttpResponse(status=403)

    @idempotent_view(endpoint="refund")
    class Refund(View):
        def post(self, request):
            return HttpResponse(effect().pk, status=201)

    site.add(type("RefundForStaff", (Refund, ForStaff), {}).as_view())
    assert (site.send().status_code, rows()) == (403, 0)


def test_the_page_of_an_error_has_the_language_that_an_asynchronous_view_has_chosen():
    async def view():
        translation.activate("de")
        raise Http404

    async def serve():
        with translation.override("en"):
            with pytest.raises(Http404):
                await to_async(to_sync(view))()
            return translation.get_language()

    assert asyncio.run(serve()) == "de"


def test_a_hook_that_is_cancelled_does_not_stop_the_others(site):
    """A server cancels all tasks when it stops. The retry gets a success, and would not queue the job."""

    async def notify():
        asyncio.current_task().cancel()
        await asyncio.sleep(0)

    def order(request):
        transaction.on_commit(async_to_sync(notify))
        transaction.on_commit(effect)
        return HttpResponse(status=201)

    site.add(idempotent_view(endpoint="order")(order))
    assert (site.send().status_code, rows()) == (201, 1)


def test_the_report_of_an_asynchronous_view_shows_no_context_variable():
    api_key = ContextVar[str]("api_key")

    async def view():
        api_key.set("the secret".upper())
        raise LookupError("no such order")

    with pytest.raises(LookupError, match="no such order") as raised:
        asyncio.run(to_async(to_sync(view))())
    assert "THE SECRET" not in repr([entry.locals for entry in raised.traceback[1:]])


@pytest.mark.wide
def test_the_transaction_of_a_request_is_recognized_through_a_proxy(site, in_atomic_requests):
    @traced
    def pay(request):
        return HttpResponse(str(effect().pk), status=201)

    in_atomic_requests(True)
    site.add(idempotent_view(endpoint="pay")(pay))
    first = site.send()
    assert first.status_code == 201
    assert_replays(site.send(), first)


@pytest.mark.wide
def test_a_method_of_an_admin_site(site):
    class Operations(AdminSite):
        @method_decorator(idempotent_view(endpoint="refund"))
        def refund(self, request):
            return HttpResponse(str(effect().pk), status=201)

    site.add(Operations(name="operations").refund)
    first = site.send()
    assert first.status_code == 201
    assert_replays(site.send(), first)
