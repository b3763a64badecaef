"""What projects put around their REST framework views: renderers, envelopes, handlers, versions, throttles, pages."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from traceback import extract_tb
from unittest.mock import Mock

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib import admin
from django.contrib.auth.models import User
from django.core.exceptions import PermissionDenied
from django.db import connection, connections
from django.http import HttpResponse
from django.template import engines
from django.template.response import TemplateResponse
from django.urls import include, path
from django.utils.decorators import decorator_from_middleware, method_decorator
from django.utils.deprecation import MiddlewareMixin
from django.utils.translation import get_language
from django.views.decorators.clickjacking import xframe_options_exempt
from rest_framework.decorators import action, api_view, throttle_classes
from rest_framework.exceptions import ValidationError
from rest_framework.negotiation import BaseContentNegotiation
from rest_framework.permissions import BasePermission
from rest_framework.renderers import BaseRenderer, BrowsableAPIRenderer, JSONRenderer, StaticHTMLRenderer
from rest_framework.response import Response
from rest_framework.routers import DefaultRouter, SimpleRouter
from rest_framework.serializers import ModelSerializer
from rest_framework.throttling import BaseThrottle, SimpleRateThrottle
from rest_framework.urlpatterns import format_suffix_patterns
from rest_framework.versioning import (
    AcceptHeaderVersioning,
    NamespaceVersioning,
    QueryParameterVersioning,
    URLPathVersioning,
)
from rest_framework.views import APIView, exception_handler
from rest_framework.viewsets import ModelViewSet, ViewSet

from django_idempotency import Decision, IdempotencyMode, IdempotencyPolicy, OutcomeRules
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from example_project.payments.models import Transfer

from .site import KEY, REPLAYED, Handling, assert_replays, effect, problem, records, rows
from .table import answers, api_exception, marks_for_rollback, raises
from .ways import Reply, api_class, viewset

pytestmark = pytest.mark.usefixtures("committed")


def rest_settings(settings, **changes):
    settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, **changes}


class EnvelopeRenderer(JSONRenderer):
    def render(self, data, accepted_media_type=None, renderer_context=None):
        return super().render({"data": data, "ok": True}, accepted_media_type, renderer_context)


class EnvelopeMixin:
    """A project's mixin that wraps what its views answer. It relies on a response of the REST framework."""

    finalized = 0

    def finalize_response(self, request, response, *args, **kwargs):
        type(self).finalized += 1
        response = super().finalize_response(request, response, *args, **kwargs)
        response.data = {"result": response.data, "status": response.status_code}
        response["X-Envelope"] = "yes"
        return response


class TestEnvelopes:
    def test_of_a_renderer(self, site):
        site.add(viewset(Handling(answers()), {}, renderer_classes=[EnvelopeRenderer]))
        first = site.send()
        assert first.json()["ok"] is True
        assert_replays(site.send(), first)
        assert problem(site.send(body={"other": 1})) == "key-reused"
        assert "data" not in site.send(None).json()

    @pytest.mark.parametrize("order", ["in front of ours", "behind ours"])
    def test_of_finalize_response(self, site, order):
        handler = Handling(answers(), answers(400), answers(402))
        view = viewset(handler, {})
        members = {"finalized": 0}
        if order == "in front of ours":
            cls = type("Things", (EnvelopeMixin, view.cls), members)
        else:
            act = view.cls.create
            members |= {"create": act, "idempotency_policy": view.cls.idempotency_policy}
            cls = type("Things", (IdempotencyMixin, EnvelopeMixin, ViewSet), members)
        site.add(cls.as_view({"post": "create"}))

        first = site.send()
        assert set(first.json()) == {"result", "status"}
        assert cls.finalized == 1
        assert_replays(site.send(), first)
        assert cls.finalized == 2
        assert site.send().content.count(b"result") == 1, "wrapped twice"
        for response in (site.send(body={"other": 1}), site.send(None), site.send("")):
            assert problem(response)
            assert "result" not in response.json()
            assert response.headers["X-Envelope"] == "yes"
        for status in (400, 402):
            again = site.send(f"for-{status}")
            assert again.json()["status"] == status

    def test_of_a_middleware_that_renders_a_refusal_again(self, site):
        """Clients tell a problem from a refusal of the view by its Content-Type."""
        view = viewset(Handling(answers()), {})

        def wrapping(request):
            response = view(request)
            response.data = {"result": response.data}
            response.content = response.rendered_content
            return response

        site.add(wrapping)
        site.send()
        assert site.send(body={"other": 1})["Content-Type"] == "application/problem+json"

    def test_of_an_exception_handler(self, site, settings):
        """Problems are not the project's errors: a handler that maps statuses and reshapes bodies never sees them."""

        def handler(error, context):
            seen.append(error)
            response = exception_handler(error, context)
            response.status_code = 400
            response.data = {"errors": response.data}
            return response

        seen = []
        rest_settings(settings, EXCEPTION_HANDLER=handler)
        site.add(viewset(Handling(answers(), raises(lambda: api_exception(402))), {}))
        site.send()
        response = site.send(body={"other": 1})
        assert (response.status_code, problem(response)) == (422, "key-reused")
        assert (site.send(None).status_code, seen) == (400, [])
        first = site.send("another")
        assert (first.status_code, list(first.json())) == (400, ["errors"])
        assert_replays(site.send("another"), first)

    @pytest.mark.parametrize("in_phase", [False, True], ids=["in a view", "with slots, in a phase"])
    def test_of_an_exception_that_is_frozen(self, site, in_phase):
        @dataclass(frozen=True, slots=in_phase)  # type: ignore[literal-required]
        class TooPoor(Exception):
            missing: int

        def handle_exception(view, error):
            return Response({"missing": error.missing}, status=402)

        def refuse(*_):
            effect()
            raise TooPoor(7)

        pay = operation("rest_framework.frozen")(lambda op: op.finish(refuse))
        handle, policy = ((lambda call: pay()), {"mode": IdempotencyMode.PHASED}) if in_phase else (refuse, {})
        site.add(viewset(handle, policy, handle_exception=handle_exception))
        response = site.send()
        assert (response.status_code, rows()) == (402, 0)
        assert response.json() == {"missing": 7}

    def test_of_errors_that_are_sent_with_status_200(self, site):
        """The handler of the method was not called, because the caller was refused."""

        def handle_exception(view, error):
            return Response({"code": error.status_code})

        site.add(viewset(Handling(answers()), {}, handle_exception=handle_exception))
        assert site.send(user=None).json() == {"code": 401}

    def test_of_a_refusal_after_the_view(self, site):
        view = viewset(Handling(marks_for_rollback(201)), {})
        site.add(type("Things", (EnvelopeMixin, view.cls), {}).as_view({"post": "create"}))
        response = site.send()
        assert problem(response) == "broken-transaction"
        assert response.data == response.json()
        assert response.headers["X-Envelope"] == "yes"
        assert {"Accept", "Cookie"} <= set(response.headers["Vary"].split(", "))

    def test_a_project_can_answer_for_us(self, site):
        def answer(view, error):
            own = HttpResponse(json.dumps({"code": error.slug}), status=418, content_type="application/vnd.shop+json")
            own.set_cookie("refused", error.slug)
            return own

        site.add(viewset(Handling(answers()), {}, get_idempotency_error_response=answer))
        response = site.send(None)
        assert (response.status_code, response.json()) == (418, {"code": "missing-key"})
        assert response.headers["Content-Type"] == "application/vnd.shop+json"
        assert response.cookies["refused"].value == "missing-key"
        assert "Idempotent-Replayed" not in response.headers

    @pytest.mark.wide
    def test_or_with_a_template(self, site):
        def answer(view, error):
            template = engines["django"].from_string("Sorry: {{ slug }}")
            return TemplateResponse(view.request, template, {"slug": error.slug}, status=400)

        site.add(viewset(Handling(answers()), {}, get_idempotency_error_response=answer))
        response = site.send(None)
        assert (response.status_code, response.content) == (400, b"Sorry: missing-key")

    @pytest.mark.wide
    def test_a_middleware_on_a_base_class_ends_for_each_response(self, site):
        """Otherwise, it would leave its tenant active for the next request of the thread."""
        seen = []

        class Tenant(MiddlewareMixin):
            def process_response(self, request, response):
                seen.append((response.status_code, response["Content-Type"], response.content))
                response.set_cookie("tenant", "acme")
                return response

        @method_decorator(decorator_from_middleware(Tenant), name="dispatch")
        class Base(APIView):
            def post(self, request):
                return Response({"id": effect().pk}, status=201)

        site.add(type("Charges", (IdempotencyMixin, Base), {}).as_view())
        first, retry, refusal = sent = site.send(), site.send(), site.send(None)
        assert_replays(retry, first)
        assert problem(refusal) == "missing-key"
        assert seen == [(each.status_code, each["Content-Type"], each.content) for each in sent]
        assert all("tenant" in each.cookies for each in sent)

    @pytest.mark.wide
    def test_a_replay_that_is_not_json_keeps_the_mark_of_a_base_class(self, site):
        """Otherwise, a browser would not show the receipt in the frame of the shop."""

        @method_decorator(xframe_options_exempt, name="dispatch")
        class Base(APIView):
            renderer_classes = (StaticHTMLRenderer,)

            def post(self, request):
                return Response(f"<p>Receipt {effect().pk}</p>", status=201)

        site.add(type("Charges", (IdempotencyMixin, Base), {}).as_view())
        first, retry = site.send(), site.send()
        assert_replays(retry, first)
        assert retry.xframe_options_exempt

    @pytest.mark.wide
    @pytest.mark.parametrize(("error", "sent"), [(KeyError, (201, "yes")), (PermissionDenied, (403, None))])
    def test_a_callback_that_fails_for_a_replay_stops_it_only_by_a_denial(self, site, error, sent):
        callback = Mock(side_effect=[None, error])

        def finalize_response(view, request, response):
            response.add_post_render_callback(callback)
            response["Access-Control-Allow-Origin"] = "yes"
            return APIView.finalize_response(view, request, response)

        site.add(viewset(Handling(answers()), {}, finalize_response=finalize_response))
        site.send()
        retry = site.send()
        assert (retry.status_code, retry.get("Access-Control-Allow-Origin")) == sent

    @pytest.mark.wide
    def test_the_context_of_a_renderer_may_need_what_only_the_handler_sets(self, site):
        def create(view, request):
            view.charge = 7
            return Response({"paid": True}, 201)

        def get_renderer_context(view):
            return APIView.get_renderer_context(view) | {"charge": view.charge}

        site.add(viewset(None, {}, create=create, get_renderer_context=get_renderer_context))
        first, retry = site.send(), site.send()
        assert_replays(retry, first)
        assert (retry.data, retry.accepted_media_type) == (first.data, "application/json")
        assert retry.renderer_context["request"].method == "POST"
        keyless = site.send(None)
        assert (keyless.status_code, keyless["Allow"]) == (400, first["Allow"])

    @pytest.mark.wide
    def test_finalize_response_can_tell_a_replay_by_its_header(self, site):
        def finalize_response(view, request, response):
            if "Idempotent-Replayed" not in response:
                effect()  # such as a fee for each call
            return APIView.finalize_response(view, request, response)

        site.add(viewset(Handling(answers()), {}, finalize_response=finalize_response))
        first, retry = site.send(), site.send()
        assert_replays(retry, first)
        assert rows() == 2  # the effect of the handler, and one fee


class TextRenderer(BaseRenderer):
    media_type = "text/csv"
    format = "csv"

    def render(self, data, accepted_media_type=None, renderer_context=None):
        return ",".join(map(str, data.values())).encode()


class TestRepresentations:
    BOTH = (JSONRenderer, TextRenderer)

    def test_a_retry_that_accepts_something_else(self, site):
        handler = Handling(answers())
        site.add(viewset(handler, {}, renderer_classes=self.BOTH))
        first = site.send(headers={"Accept": "application/json"})
        for accepts in ("text/csv", "application/json", "*/*"):
            again = site.send(headers={"Accept": accepts})
            assert (again.content, again.headers["Content-Type"]) == (first.content, first.headers["Content-Type"])
        assert handler.entered == 1

    def test_a_format_is_not_another_operation(self, site):
        handler = Handling(answers())
        view = viewset(handler, {}, renderer_classes=self.BOTH)
        site.urlpatterns += format_suffix_patterns([path("things", view)])
        first = site.send(to="/things.json")
        for retry in ("/things.csv", "/things", "/things?format=csv"):
            again = site.send(to=retry)
            assert (again.content, again.headers["Content-Type"]) == (first.content, first.headers["Content-Type"])
        assert handler.entered == 1

    def test_beside_a_suffix_it_is_a_parameter(self, site):
        """The suffix chooses the renderer, so the view may read the parameter for something else."""
        site.urlpatterns += format_suffix_patterns([path("exports", viewset(Handling(answers()), {}))])
        assert site.send(to="/exports.json?format=csv").status_code == 201
        assert problem(site.send(to="/exports.json?format=pdf")) == "key-reused"

    def test_what_is_only_called_a_format_is_a_parameter(self, site):
        """The view negotiates by something else."""

        class TheFirst(BaseContentNegotiation):
            def select_parser(self, request, parsers):
                return parsers[0]

            def select_renderer(self, request, renderers, format_suffix=None):
                return renderers[0], renderers[0].media_type

        view = viewset(Handling(answers()), {}, content_negotiation_class=TheFirst)
        site.urlpatterns += [path("exports/", view), path("exports/<str:format>/", view)]
        for key, url in (("one", "/exports/?format={}"), ("two", "/exports/{}/")):
            first = site.send(key, to=url.format("csv"))
            assert problem(site.send(key, to=url.format("pdf"))) == "key-reused"
            assert_replays(site.send(key, to=url.format("csv")), first)

    def test_a_language_is_not_another_operation(self, site, settings):
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
        handler = Handling(lambda call: Reply(201, {"language": get_language(), "row": str(effect().pk)}))
        view = viewset(handler, {})
        site.urlpatterns += i18n_patterns(path("things/", view))
        first = site.send(to="/fr/things/")
        assert first.json()["language"] == "fr"
        again = site.send(to="/de/things/")
        assert again.content == first.content
        assert again.headers["Content-Language"] == "fr", "the language of its body"
        assert handler.entered == 1

    @pytest.mark.parametrize(
        ("scheme", "one", "two"),
        [
            (URLPathVersioning, {"to": "/v1/things/"}, {"to": "/v2/things/"}),
            (NamespaceVersioning, {"to": "/1/things/"}, {"to": "/2/things/"}),
            (QueryParameterVersioning, {"to": "/v1/things/?version=1"}, {"to": "/v1/things/?version=2"}),
            (
                AcceptHeaderVersioning,
                {"to": "/v1/things/", "headers": {"Accept": "application/json; version=1"}},
                {"to": "/v1/things/", "headers": {"Accept": "application/json; version=2"}},
            ),
        ],
        ids=lambda each: getattr(each, "__name__", ""),
    )
    def test_a_version_is_not_another_operation(self, site, scheme, one, two):
        handler = Handling(lambda call: Reply(201, {"version": call.request.version, "row": str(effect().pk)}))
        view = viewset(handler, {}, versioning_class=type("Scheme", (scheme,), {"allowed_versions": ("1", "2")}))
        site.urlpatterns.append(path("v<str:version>/things/", view))
        site.urlpatterns += [path(f"{name}/", include(([path("things/", view)], "shop"), name)) for name in "12"]
        first, again = site.send(**one), site.send(**two)
        assert (again.status_code, again.content) == (201, first.content)
        assert again.headers["Content-Type"] == first.headers["Content-Type"]
        assert handler.entered == 1

    def test_the_last_digit_of_an_id_is_not_the_version(self, site):
        scheme = type("Scheme", (NamespaceVersioning,), {"allowed_versions": ("1", "2"), "default_version": "1"})
        view = viewset(Handling(answers()), {}, versioning_class=scheme)
        site.urlpatterns += [path("shops/2/", view), path("shops/21/", view)]
        assert site.send(to="/shops/2/").status_code == 201
        assert problem(site.send(to="/shops/21/")) == "key-reused"

    def test_what_is_only_called_a_version_is_an_argument(self, site):
        view = viewset(Handling(answers()), {}, versioning_class=QueryParameterVersioning)
        site.urlpatterns.append(path("drafts/<str:version>/", view))
        first = site.send(to="/drafts/1/")
        assert problem(site.send(to="/drafts/2/")) == "key-reused"
        assert_replays(site.send(to="/drafts/1/"), first)

    def test_what_is_only_called_a_version_is_a_parameter(self, site):
        view = viewset(Handling(answers()), {}, versioning_class=URLPathVersioning)
        site.urlpatterns.append(path("v<str:version>/", view))
        first = site.send(to="/v1/?version=a")
        assert problem(site.send(to="/v1/?version=b")) == "key-reused"
        assert_replays(site.send(to="/v1/?version=a"), first)

    def test_vary_is_kept(self, site):
        site.add(viewset(Handling(answers(201, {"Vary": "X-Tenant"})), {}))
        first, again = site.send(), site.send()
        assert "X-Tenant" in first.headers["Vary"]
        assert set(again.headers["Vary"].split(", ")) == set(first.headers["Vary"].split(", "))

    def test_vary_of_a_problem(self, site):
        site.add(viewset(Handling(answers()), {}))
        assert {"Accept", "Cookie"} <= set(site.send(None).headers["Vary"].split(", "))


class TestThePageForPeople:
    """The browsable API."""

    HTML = {"Accept": "text/html"}  # noqa: RUF012
    WITH_A_PAGE = (JSONRenderer, BrowsableAPIRenderer)

    def test_neither_name_nor_token_is_recorded(self, site):
        handler = Handling(answers())
        site.add(viewset(handler, {}, renderer_classes=self.WITH_A_PAGE))
        first = site.send(headers=self.HTML)
        assert first.headers["Content-Type"].startswith("text/html")
        assert b"ann" in first.content, "the page greets its user"
        record = IdempotencyKey.objects.get()
        assert set(json.loads(bytes(record.response_body))) == {"transfer"}
        assert "csrf" not in str(record.response_headers).lower()
        assert handler.entered == 1

    def test_a_retry_gets_the_representation_that_was_recorded(self, site):
        handler = Handling(answers())
        site.add(viewset(handler, {}, renderer_classes=self.WITH_A_PAGE))
        site.send(headers=self.HTML)
        for headers in ({}, self.HTML):
            again = site.send(headers=headers)
            assert (again.status_code, again.headers[REPLAYED]) == (201, "true")
            assert (again.headers["Content-Type"], list(again.json())) == ("application/json", ["transfer"])
        assert (handler.entered, rows()) == (1, 1)

    def test_the_renderer_of_the_representation_may_read_the_response(self, site):
        class Envelope(JSONRenderer):
            def render(self, data, media_type, context):
                return super().render({"code": context["response"].status_code})

        site.add(viewset(Handling(answers()), {}, renderer_classes=[Envelope, BrowsableAPIRenderer]))
        assert site.send(headers=self.HTML).status_code == 201
        assert site.send().json() == {"code": 201}

    def test_the_page_is_made_after_the_commit(self, site, in_atomic_requests):
        in_atomic_requests()
        seen = []

        class Page(BrowsableAPIRenderer):
            def get_context(self, *args):
                seen.append(connection.in_atomic_block)
                return super().get_context(*args)

        site.add(viewset(Handling(answers()), {}, renderer_classes=[JSONRenderer, Page]))
        assert site.send(headers=self.HTML).status_code == 201
        assert seen == [False]

    def test_a_page_that_fails_leaves_the_answer(self, site):
        class Page(BrowsableAPIRenderer):
            def get_context(self, *args):
                raise RuntimeError("a template is missing")

        handler = Handling(answers())
        site.add(viewset(handler, {}, renderer_classes=[JSONRenderer, Page]))
        assert site.send(headers=self.HTML).status_code == 500
        assert site.send().headers[REPLAYED] == "true"
        assert (handler.entered, rows()) == (1, 1)

    def test_problems_are_html_where_html_was_negotiated_and_only_there(self, site):
        site.add(viewset(Handling(answers()), {}, renderer_classes=self.WITH_A_PAGE))
        response = site.send(None, headers=self.HTML)
        assert (response.status_code, response.headers["Content-Type"]) == (400, "text/html; charset=utf-8")
        assert b"Idempotency-Key" in response.content
        for accepts in ("application/json", "*/*", "application/problem+json, */*"):
            assert problem(site.send(None, headers={"Accept": accepts})) == "missing-key"

    def test_html_of_the_view_itself_is_recorded_as_it_is(self, site):
        handler = Handling(lambda call: Reply(201, f"<p>{effect().pk}</p>"))
        site.add(viewset(handler, {}, renderer_classes=[StaticHTMLRenderer]))
        first = site.send(headers=self.HTML)
        assert_replays(site.send(headers=self.HTML), first)
        assert first.content.startswith(b"<p>")


class TestThrottles:
    class Counts(BaseThrottle):
        asked = 0

        def allow_request(self, request, view):
            type(self).asked += 1
            return type(self).asked not in (2, 3)

        def wait(self):
            return 7

    def test_they_run_on_replays_and_leave_the_record_alone(self, site):
        counts = type("Counts", (self.Counts,), {"asked": 0})
        handler = Handling(answers())
        site.add(viewset(handler, {}, throttle_classes=[counts]))
        first = site.send()
        for _ in range(2):
            throttled = site.send()
            assert (throttled.status_code, throttled.headers["Retry-After"]) == (429, "7")
            assert REPLAYED not in throttled.headers
        assert_replays(site.send(), first)
        assert (counts.asked, handler.entered, records("sealed")) == (4, 1, 1)

    def test_a_throttled_first_request_leaves_the_key_free(self, site):
        class Once(SimpleRateThrottle):
            rate = "1/min"

            def get_cache_key(self, request, view):
                return None if allowed else "all"

            def allow_request(self, request, view):
                return bool(allowed)

            def wait(self):
                return 1

        allowed = []
        handler = Handling(answers())
        site.add(viewset(handler, {}, throttle_classes=[Once]))
        assert site.send().status_code == 429
        assert records() == 0
        allowed.append(True)
        assert site.send().status_code == 201

    def test_those_of_a_decorated_function(self, site):
        class Never(BaseThrottle):
            def allow_request(self, request, view):
                return False

        view = idempotent(api_view(["POST"])(throttle_classes([Never])(lambda request: Response())))
        site.add(view)
        assert site.send().status_code == 429


class TestViewSets:
    """Policies by class, by action, by keyword, and by mark; through a router, as projects do it."""

    @pytest.fixture
    def things(self, site):
        def make(**members):
            cls = type("Things", (IdempotencyMixin, ViewSet), {"__module__": __name__, **members})
            router = SimpleRouter()
            router.register("things", cls, basename="thing")
            site.urlpatterns.append(path("", include(router.urls)))
            return cls

        return make

    def act(self, request, *args, **kwargs):
        return Response({"row": str(effect().pk)}, status=201)

    def test_a_policy_of_the_class_covers_its_actions(self, site, things):
        things(create=TestViewSets.act, go=action(detail=False, methods=["post"])(named(TestViewSets.act, "go")))
        for to in ("/things/", "/things/go/"):
            assert problem(site.send(None, to=to)) == "missing-key"
            first = site.send(to=to)
            assert_replays(site.send(to=to), first)

    def test_a_keyword_of_the_action_replaces_the_policy(self, site, things):
        optional = IdempotencyPolicy(required=False)
        go = action(detail=False, methods=["post"], idempotency_policy=optional)(named(TestViewSets.act, "go"))
        stay = action(detail=False, methods=["post"], idempotency_policy=None)(named(TestViewSets.act, "stay"))
        things(create=TestViewSets.act, go=go, stay=stay)
        assert site.send(None, to="/things/go/").status_code == 201
        assert site.send(None, to="/things/stay/").status_code == 201
        assert problem(site.send(None)) == "missing-key"
        assert site.send(to="/things/stay/").headers.get(REPLAYED) is None
        assert site.send("", to="/things/stay/").status_code == 201, "not opted in, it never looks at the key"
        assert records() == 0

    def test_a_mark_overrides_the_fields_that_it_names(self, site, things):
        policy = IdempotencyPolicy(required=False, max_response_bytes=0)
        go = action(detail=False, methods=["post"])(idempotent(max_response_bytes=1000)(named(TestViewSets.act, "go")))
        things(create=TestViewSets.act, go=go, idempotency_policy=policy)
        assert site.send(None, to="/things/go/").status_code == 201, "not required, as the class says"
        first = site.send(to="/things/go/")
        assert_replays(site.send(to="/things/go/"), first)
        site.send()
        assert problem(site.send()) == "response-not-stored"

    @pytest.mark.parametrize("order", ["mark above", "mark below"])
    def test_a_mark_on_either_side_of_action(self, site, things, order):
        mark, as_action = idempotent(mode=IdempotencyMode.LEASED), action(detail=True, methods=["post"])
        act = named(TestViewSets.act, "go")
        go = mark(as_action(act)) if order == "mark above" else as_action(mark(act))
        things(go=go, idempotency_policy=None)
        assert problem(site.send(None, to="/things/7/go/")) == "missing-key"
        first = site.send(to="/things/7/go/")
        assert_replays(site.send(to="/things/7/go/"), first)
        assert IdempotencyKey.objects.get().mode == "leased"
        assert problem(site.send(to="/things/8/go/")) == "key-reused"

    def test_a_mark_covers_put_on_its_handler(self, site, things):
        things(update=idempotent(named(TestViewSets.act, "update")), idempotency_policy=None)
        first = site.send(to="/things/7/", method="PUT")
        assert_replays(site.send(to="/things/7/", method="PUT"), first)

    def test_one_action_for_several_methods(self, site, things):
        go = action(detail=False, methods=["get", "post", "put"])(named(TestViewSets.act, "go"))
        things(go=idempotent(go), idempotency_policy=None)
        first = site.send(to="/things/go/")
        assert_replays(site.send(to="/things/go/"), first)
        assert REPLAYED not in site.send(to="/things/go/", method="PUT").headers
        assert site.send(None, to="/things/go/", method="GET").status_code == 201

    def test_extra_handlers_of_an_action(self, site, things):
        """``@go.mapping.delete`` is another function on the same route."""

        def remove(self, request, *args, **kwargs):
            return Response({"removed": str(effect().pk)})

        go = action(detail=False, methods=["post"])(idempotent(named(TestViewSets.act, "go")))
        things(go=go, remove=go.mapping.delete(idempotent(remove)), idempotency_policy=None)
        first = site.send(to="/things/go/")
        removed = site.send(to="/things/go/", method="DELETE")
        assert list(removed.json()) == ["removed"]
        assert_replays(site.send(to="/things/go/"), first)
        assert_replays(site.send(to="/things/go/", method="DELETE"), removed)

    def test_the_policy_can_depend_on_the_request(self, site, things):
        def policy(view):
            return IdempotencyPolicy(required=view.request.headers.get("X-Api") == "2")

        things(create=TestViewSets.act, get_idempotency_policy=policy)
        assert site.send(None).status_code == 201
        assert problem(site.send(None, headers={"X-Api": "2"})) == "missing-key"

    @pytest.mark.wide
    def test_a_read_does_not_ask_for_the_policy(self, site, things):
        """The hook may rely on a caller whom only a write needs."""

        def policy(view):
            return IdempotencyPolicy(required=view.request.headers["X-Api"] == "2")

        things(create=TestViewSets.act, list=lambda view, request: Response([]), get_idempotency_policy=policy)
        assert site.send(method="GET").status_code == 200
        assert problem(site.send(None, headers={"X-Api": "2"})) == "missing-key"

    def test_the_key_can_come_from_elsewhere(self, site, things):
        things(create=TestViewSets.act, get_idempotency_key=lambda view, request, policy: request.data.get("order"))
        first = site.send(None, {"order": "o-1"})
        assert_replays(site.send(None, {"order": "o-1"}), first)
        assert problem(site.send(None, {})) == "missing-key"
        assert problem(site.send(None, {"order": ""})) == "malformed-key"
        assert site.send(None, {"order": 7}).status_code == 201

    def test_a_model_viewset(self, site):
        class MemoSerializer(ModelSerializer):
            class Meta:
                model = Transfer
                fields = ("id", "kind", "memo")

        class Transfers(IdempotencyMixin, ModelViewSet):
            queryset = Transfer.objects.all()
            serializer_class = MemoSerializer

        router = DefaultRouter()
        router.register("transfers", Transfers)
        site.urlpatterns.append(path("", include(router.urls)))
        body = {"kind": "deposit", "memo": "one"}
        assert site.send(body={"kind": "unknown"}, to="/transfers/").status_code == 400
        first = site.send(body=body, to="/transfers/")
        assert first.status_code == 201
        assert_replays(site.send(body=body, to="/transfers/"), first)
        to = f"/transfers/{first.json()['id']}/"
        changed = site.send(body={"memo": "two"}, to=to, method="PATCH")
        assert_replays(site.send(body={"memo": "two"}, to=to, method="PATCH"), changed)
        for method, status in [("PUT", 200), ("DELETE", 204)]:
            assert site.send(None, body, to=to, method=method).status_code == status
        assert site.send(method="GET", to="/transfers/").json()["count"] == 0
        assert site.send(method="GET", to="/").status_code == 200


def named(function, name):
    """A function of its own: marks and actions stand on it."""

    def copy(self, request, *args, **kwargs):
        return function(self, request, *args, **kwargs)

    copy.__name__ = copy.__qualname__ = name
    return copy


class TestAccess:
    """Who may ask is found out before the key is looked at, on replays too."""

    def test_a_permission_that_was_revoked(self, site):
        class Trusted(BasePermission):
            def has_permission(self, request, view):
                return User.objects.get(pk=request.user.pk).first_name != "Mallory"

        handler = Handling(answers())
        site.add(viewset(handler, {}, permission_classes=[Trusted]))
        first = site.send()
        User.objects.update(first_name="Mallory")
        refused = site.send()
        assert refused.status_code == 403
        assert first.json()["transfer"] not in refused.content.decode()
        User.objects.update(first_name="")
        assert_replays(site.send(), first)
        assert handler.entered == 1

    def test_a_user_who_was_deactivated(self, site):
        site.add(viewset(Handling(answers()), {}))
        first = site.send()
        User.objects.update(is_active=False)
        assert site.send().status_code in (401, 403)
        User.objects.update(is_active=True)
        assert_replays(site.send(), first)

    def test_somebody_unknown(self, site):
        handler = Handling(answers())
        site.add(viewset(handler, {}))
        assert site.send(user=None).status_code == 401
        assert (handler.entered, records()) == (0, 0)


class TestViewsThatDidNotOptIn:
    def test_they_never_look_at_the_key(self, site):
        site.urlpatterns += [
            path("admin/", admin.site.urls),
            path("session/", include("rest_framework.urls")),
            path("plain/", lambda request: HttpResponse(str(effect().pk))),
        ]
        for header in ("k", "k", "a,b"):
            for to in ("/plain/", "/admin/login/", "/session/login/"):
                response = site.client("ann").post(to, {"username": "ann"}, headers={KEY: header})
                assert response.status_code == 200
                assert REPLAYED not in response.headers
        assert (rows(), records()) == (3, 0)


class Envelope:
    """Middleware that sends something else than the view, made of ``.data``."""

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        response = self.get_response(request)
        if hasattr(response, "data"):
            response.data = {"result": response.data}
            response._is_rendered = False
            response.render()
        return response


class TestData:
    """What middleware finds in ``.data`` is what the bytes say, for a replay and a refusal too."""

    @pytest.mark.parametrize("answer", [Reply(201, {"id": [1, None]}), Reply(204), HttpResponse("<p>", status=201)])
    def test_an_envelope_is_as_full_around_a_replay(self, site, settings, answer):
        settings.MIDDLEWARE = [f"{__name__}.Envelope", *settings.MIDDLEWARE]
        site.add(viewset(Handling(lambda call: answer), {}))
        first = site.send()
        assert_replays(site.send(), first)
        refused = site.send(body={"other": 1}).json()
        assert refused["result"]["type"].endswith("#key-reused")

    @pytest.mark.wide
    def test_an_envelope_around_a_refusal_is_json_whatever_the_view_renders(self, site, settings):
        class Text(BaseRenderer):
            media_type, format = "text/plain", "text"

            def render(self, data, *_):
                return str(data)

        settings.MIDDLEWARE = [f"{__name__}.Envelope", *settings.MIDDLEWARE]
        site.add(viewset(Handling(answers()), {}, renderer_classes=[Text]))
        assert site.send(None).json()["result"]["type"].endswith("#missing-key")

    @pytest.mark.wide
    def test_a_callback_renders_a_refusal_as_json_whatever_the_view_renders(self, site):
        def finalize_response(view, request, response):
            response.add_post_render_callback(lambda response: seen.append(response.rendered_content))
            return APIView.finalize_response(view, request, response)

        seen = []
        site.add(viewset(Handling(answers()), {}, renderer_classes=[TextRenderer], finalize_response=finalize_response))
        refusal = site.send(None)
        assert json.loads(seen[0]) == refusal.json()

    def test_errors_are_marked_as_such(self, site):
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {}))
        first, replayed, refused = site.send(), site.send(), site.send(body={"other": 1})
        assert first.exception
        assert replayed.exception
        assert refused.exception

    @pytest.mark.wide
    @pytest.mark.parametrize("accept", ["application/json", "text/html"])
    def test_so_is_the_replay_of_an_error_with_status_200(self, site, settings, accept):
        """An envelope would tell the client that its declined payment has succeeded."""
        settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": lambda *_: Response({"code": 402})}
        renderers = [JSONRenderer, BrowsableAPIRenderer]
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {}, renderer_classes=renderers))
        assert site.send(headers={"Accept": accept}).exception
        again = site.send()
        assert (again.status_code, again.headers[REPLAYED], again.exception) == (200, "true", True)

    @pytest.mark.wide
    def test_but_not_that_of_an_exception_which_the_view_has_turned_into_a_success(self, site):
        handler = Handling(raises(lambda: api_exception(409)))
        site.add(viewset(handler, {}, handle_exception=lambda view, error: Response({"already": "subscribed"})))
        first, again = site.send(), site.send()
        assert_replays(again, first)
        assert not again.exception


def test_a_decorator_that_refuses_a_function_which_it_has_marked(site):
    """As swagger_auto_schema of drf-yasg does."""

    def describe(handler):
        assert not hasattr(handler, "description"), "applied twice"
        handler.description = "Pay"
        return handler

    class Described(IdempotencyMixin, APIView):
        post = method_decorator(describe)(lambda view, request: Response(status=201))
        put = method_decorator(describe)(lambda view, request: Response())

    site.add(Described.as_view())
    assert (site.send(None).status_code, records()) == (400, 0)


def test_only_viewsets_reserve_the_names_of_actions(site):
    site.add(api_class(Handling(answers()), {"required": False}, action=7, action_map={"pay": print}))
    first = site.send()
    assert_replays(site.send(), first)
    assert site.send(None).status_code == first.status_code == 201


def test_a_raised_refusal_that_can_pass_leaves_the_key_free(site, case):
    locked, invalid = api_exception(409), ValidationError("It is too much.")
    locked.wait = 2  # which becomes Retry-After
    invalid.status_code = 422  # as exception handlers set it
    as_200 = {"handle_exception": lambda view, error: Response({}, headers={"Retry-After": "2"})}
    for error, members, status in ((locked, {}, 409), (locked, as_200, 200), (invalid, {}, 422)):
        with case(str(status)):
            site.add(viewset(Handling(Mock(side_effect=error), answers()), {}, **members))
            assert site.send().status_code == status
            assert site.send().status_code == 201


def test_a_raised_success_is_recorded_although_it_says_when_to_ask_again(site):
    accepted = api_exception(202)
    accepted.wait = 2
    site.add(viewset(Handling(Mock(side_effect=accepted), answers()), {}))
    first = site.send()
    assert (first.status_code, first["Retry-After"]) == (202, "2")
    assert_replays(site.send(), first)


@pytest.mark.parametrize("attribute", ["__name__", "__qualname__"])
def test_handlers_that_differ_in_their_name_or_their_class_are_two_requests(site, attribute):
    def initial(view, request):
        view.post = lambda request: Response(status=201)
        setattr(view.post, attribute, request.headers["X-Action"])

    site.add(api_class(Handling(answers()), {}, initial=initial))
    assert site.send(headers={"X-Action": "charge"}).status_code == 201
    assert problem(site.send(headers={"X-Action": "refund"})) == "key-reused"


class Card:
    def post(self, request):
        return Response(status=201)

    def refund(self, request):
        return Response(status=201)

    __call__ = refund

    @classmethod
    def cancel(cls, request):
        return Response(status=201)


class PrepaidCard(Card):
    pass


def charge_in(module):
    def charge(request):
        return Response(status=201)

    charge.__module__ = module
    return charge


@pytest.mark.wide
@pytest.mark.parametrize(
    "handlers",
    [
        pytest.param((None, Card().post), id="the name of the usual one"),
        pytest.param((Card().refund, PrepaidCard().refund), id="one inherited method"),
        pytest.param((Card.cancel, PrepaidCard.cancel), id="one inherited class method"),
        pytest.param((Card(), PrepaidCard()), id="callable objects"),
        pytest.param((partial(Card().post), partial(Card().refund)), id="partials"),
        pytest.param((charge_in("stripe"), charge_in("paypal")), id="functions of two modules"),
        pytest.param(
            (Card().post, type("Card", (Card,), {"__module__": "paypal"})().post), id="classes of two modules"
        ),
    ],
)
def test_two_handlers_that_initial_chooses_from_are_two_requests(site, handlers):
    def initial(view, request):
        view.post = handlers[int(request.headers["X-Action"])] or view.post

    site.add(type("Charges", (IdempotencyMixin, Card, APIView), {"initial": initial}).as_view())
    assert site.send(headers={"X-Action": "0"}).status_code == 201
    assert problem(site.send(headers={"X-Action": "1"})) == "key-reused"


@pytest.mark.wide
@pytest.mark.parametrize(("schema", "error"), [("uninstalled.AutoSchema", ImportError), (None, TypeError)])
def test_a_wrong_schema_class_fails_only_the_schema(site, settings, schema, error):
    rest_settings(settings, DEFAULT_SCHEMA_CLASS=schema)
    view = api_class(Handling(answers()), {})
    site.add(view)
    assert site.send().status_code == 201
    with pytest.raises(error):
        view.cls().schema  # noqa: B018


class ItemByItem(APIView):
    """Calls a handler for each item, and writes a row of its own for each invalid one."""

    def dispatch(self, request):
        statuses = []
        for method, is_valid in json.loads(request.body):
            request.method = method
            response = super().dispatch(request, is_valid)
            statuses.append(response.status_code)
            if response.status_code == 400:
                effect()
        response.data, response.status_code = statuses, 207
        return response

    def post(self, request, is_valid):
        if not is_valid:
            raise ValidationError
        effect()
        return Response(status=201)

    def put(self, request, is_valid):
        return Response()


@pytest.mark.wide
@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize("are_valid", [(True, True, False), (False, False, False)], ids=["last", "all"])
def test_an_invalid_item_of_a_list_does_not_undo_the_writes_before_it(site, mode, are_valid):
    class Charges(IdempotencyMixin, ItemByItem):
        idempotency_policy = IdempotencyPolicy(mode=mode)

    site.add(Charges.as_view())
    items = [("POST", each) for each in are_valid]
    first = site.send(body=items)
    assert_replays(site.send(body=items), first)
    assert (first.json(), rows()) == ([201 if each else 400 for each in are_valid], 3)


@pytest.mark.wide
def test_an_item_of_a_list_is_protected_after_one_that_is_not(site):
    site.add(type("Charges", (IdempotencyMixin, ItemByItem), {}).as_view())
    items = [("PUT", True), ("POST", True)]
    first = site.send(body=items)
    assert_replays(site.send(body=items), first)
    assert (first.json(), rows()) == ([200, 201], 1)


@pytest.mark.wide
@pytest.mark.parametrize("key", ["a-key", None])
def test_a_marked_handler_runs_for_each_item_of_a_list(site, key):
    class Charges(IdempotencyMixin, ItemByItem):
        @idempotent(required=False)
        def post(self, request, is_valid):
            return super().post(request, is_valid)

    site.add(Charges.as_view())
    assert (site.send(key, [("POST", True)] * 2).json(), rows()) == ([201, 201], 2)
    assert records() == (1 if key else 0)


@pytest.mark.wide
def test_no_item_of_a_list_runs_if_the_scope_has_failed_for_the_first(site):
    depths = []

    class Charges(IdempotencyMixin, ItemByItem):
        idempotency_policy = IdempotencyPolicy(scope=Mock(side_effect=[PermissionDenied, "ann"]))

        def handle_exception(self, exc):
            depths.append(len(extract_tb(exc.__traceback__)))
            return super().handle_exception(exc)

    site.add(Charges.as_view())
    assert (site.send(body=[("POST", True)] * 3).json(), rows(), records()) == ([403] * 3, 0, 0)
    assert depths[1] == depths[2], "a base class may log each traceback"


@pytest.mark.wide
def test_a_replay_does_not_give_each_item_of_a_list_the_data_of_all(site):
    seen = []

    class Charges(IdempotencyMixin, ItemByItem):
        def finalize_response(self, request, response, *args):
            if REPLAYED in response:
                seen.append(response.data)
            return super().finalize_response(request, response, *args)

    site.add(Charges.as_view())
    items = [("POST", True)] * 3
    first = site.send(body=items)
    replay = site.send(body=items)
    assert_replays(replay, first)
    assert (seen, replay.data) == ([first.json(), {}, {}], first.json())


class LoopInFront(IdempotencyMixin, APIView):
    def dispatch(self, request):
        for self.item in json.loads(request.body):
            response = super().dispatch(request)
        return response

    def post(self, request):
        effect()
        return Response(status=201)


@pytest.mark.wide
def test_a_loop_in_front_of_the_mixin_does_not_report_the_success_of_one_item_for_all(site):
    site.add(LoopInFront.as_view())
    for _ in ("first", "retry"):
        assert "Move the loop" in str(site.send(body=["a", "b"]).exc_info[1])


@pytest.mark.wide
def test_unless_each_item_has_its_own_key(site):
    site.add(type("Events", (LoopInFront,), {"get_idempotency_key": lambda view, *_: view.item}).as_view())
    statuses = [site.send(header, ["a", "b", "a"]).status_code for header in (None, "a-key", '"malformed')]
    assert (statuses, rows()) == ([201] * 3, 2)


@pytest.mark.wide
def test_or_its_own_scope(site):
    site.add(type("Accounts", (LoopInFront,), {"get_idempotency_scope": lambda view, *_: view.item}).as_view())
    first = site.send(body=["a", "b"])
    assert_replays(site.send(body=["a", "b"]), first)
    assert (first.status_code, rows()) == (201, 2)


@pytest.mark.wide
@pytest.mark.parametrize("status", [402, 204], ids=["a recorded refusal", "a released success"])
def test_or_the_first_item_has_recorded_no_success(site, status):
    class Charges(LoopInFront):
        idempotency_policy = IdempotencyPolicy(outcomes=OutcomeRules(by_status={204: Decision.RELEASE}))

        def post(self, request):
            return Response(status=201 if self.item == "new" else status)

    site.add(Charges.as_view())
    assert (site.send(body=["a", "b"]).status_code, records()) == (status, status == 402)
    site.send("another-key", ["a", "new"])
    assert IdempotencyKey.objects.get(key="another-key").response_status == (402 if status == 402 else 201)


@pytest.mark.wide
@pytest.mark.parametrize("headers", [{}, {"X-HTTP-Method-Override": "PUT"}], ids=["plain", "override"])
def test_a_view_that_chooses_another_method_for_the_retry_does_not_run_again(site, headers):
    class Upsert(APIView):
        def dispatch(self, request):
            request.method = "PATCH" if rows() else "POST"
            return super().dispatch(request)

        def post(self, request):
            effect()
            return Response(status=201)

        patch = post

    site.add(type("Charges", (IdempotencyMixin, Upsert), {}).as_view())
    first, retry = site.send(headers=headers), site.send(headers=headers)
    assert (first.status_code, problem(retry), rows()) == (201, "key-reused", 1)


@pytest.mark.wide
def test_a_method_that_a_header_asks_for_names_the_endpoint(site):
    class Charges(IdempotencyMixin, APIView):
        def initial(self, request):
            request.method = request.headers.get("X-HTTP-Method-Override", request.method)
            super().initial(request)

        def patch(self, request):
            effect()
            return Response()

    site.add(Charges.as_view())
    assert site.send(method="PATCH").status_code == 200
    assert (problem(site.send(headers={"X-HTTP-Method-Override": "PATCH"})), rows()) == ("key-reused", 1)


class TimeLimited:
    def dispatch(self, request):
        with ThreadPoolExecutor(1) as pool:
            response = pool.submit(super().dispatch, request)
            pool.submit(connections.close_all)
            return response.result()


@pytest.mark.wide
def test_an_operation_may_run_in_another_thread(site):
    @operation("rest_framework.in_thread")
    def pay(op):
        return op.finish(lambda: {"row": str(effect().pk)}, status=201)

    class Charges(IdempotencyMixin, TimeLimited, APIView):
        idempotency_policy = IdempotencyPolicy(mode=IdempotencyMode.PHASED)

        def post(self, request):
            return Response(pay().data, status=201)

    site.add(Charges.as_view())
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, rows()) == (201, 1)


@pytest.mark.wide
def test_a_handler_in_another_thread_is_refused_unless_the_mixin_runs_there_too(site):
    """The seal would commit on one connection, and the effect on the other one never."""

    class Charges(APIView):
        def post(self, request):
            effect()
            return Response(status=201)

    policy = {"idempotency_policy": IdempotencyPolicy(mode=IdempotencyMode.LEASED)}
    site.add(type("Charges", (IdempotencyMixin, TimeLimited, Charges), policy).as_view())
    assert "another thread" in str(site.send().exc_info[1])
    site.add(type("Charges", (TimeLimited, IdempotencyMixin, Charges), policy).as_view(), "advised")
    first = site.send(to="/advised/")
    assert_replays(site.send(to="/advised/"), first)
    assert (first.status_code, rows()) == (201, 1)


@pytest.mark.wide
def test_a_refusal_after_a_preview_undoes_its_writes(site):
    class WithPreview(APIView):
        def dispatch(self, request):
            super().dispatch(request, is_preview=True)
            return super().dispatch(request, is_preview=False)

        def post(self, request, is_preview):
            if is_preview:
                return Response()
            effect()
            raise api_exception(402)

    site.add(type("Charges", (IdempotencyMixin, WithPreview), {}).as_view())
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, rows()) == (402, 0)
