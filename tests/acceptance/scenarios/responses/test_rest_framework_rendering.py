"""Responses of REST framework views: envelopes, renderers, the browsable API and ``response.data``."""

import json
from dataclasses import dataclass
from unittest.mock import Mock

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.core.exceptions import PermissionDenied
from django.db import connection
from django.http import HttpResponse
from django.template import engines
from django.template.response import TemplateResponse
from django.urls import include, path
from django.utils.decorators import decorator_from_middleware, method_decorator
from django.utils.deprecation import MiddlewareMixin
from django.utils.translation import get_language
from django.views.decorators.clickjacking import xframe_options_exempt
from rest_framework.negotiation import BaseContentNegotiation
from rest_framework.renderers import BaseRenderer, BrowsableAPIRenderer, JSONRenderer, StaticHTMLRenderer
from rest_framework.response import Response
from rest_framework.urlpatterns import format_suffix_patterns
from rest_framework.versioning import (
    AcceptHeaderVersioning,
    NamespaceVersioning,
    QueryParameterVersioning,
    URLPathVersioning,
)
from rest_framework.views import APIView, exception_handler
from rest_framework.viewsets import ViewSet

from django_idempotency import IdempotencyMode
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.operations import operation
from tests.acceptance.scenarios.rest_framework_helpers import Envelope, rest_settings
from tests.acceptance.scenarios.site import REPLAYED, Handling, assert_replays, effect, problem, rows
from tests.acceptance.scenarios.table import answers, api_exception, marks_for_rollback, raises
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.databases.records import stored_response

pytestmark = pytest.mark.usefixtures("committed")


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
        assert (response.status_code, rows()) == (402, 0 if in_phase else 1)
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

    @pytest.mark.parametrize(("key", "handling"), [(None, answers()), ("key", marks_for_rollback(201))])
    def test_a_renderer_finds_the_status_of_a_refusal_on_the_view(self, site, key, handling):
        class Renderer(JSONRenderer):
            def render(self, data, accepted_media_type=None, renderer_context=None):
                return super().render({"status": renderer_context["view"].response.status_code})

        def answer(view, error):
            return Response({}, status=418)

        site.add(viewset(Handling(handling), {}, get_idempotency_error_response=answer, renderer_classes=[Renderer]))
        assert json.loads(site.send(key).content) == {"status": 418}

    @pytest.mark.wide
    def test_a_project_can_render_a_problem_with_a_template(self, site):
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
        stored = stored_response()
        assert set(json.loads(stored.body)) == {"transfer"}
        assert "csrf" not in str(stored.headers).lower()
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


class TestData:
    """What middleware finds in ``.data`` is what the bytes say, for a replay and a refusal too."""

    @pytest.mark.parametrize("answer", [Reply(201, {"id": [1, None]}), Reply(204), HttpResponse("<p>", status=201)])
    def test_an_envelope_is_as_full_around_a_replay(self, site, settings, answer):
        settings.MIDDLEWARE = [f"{Envelope.__module__}.Envelope", *settings.MIDDLEWARE]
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

        settings.MIDDLEWARE = [f"{Envelope.__module__}.Envelope", *settings.MIDDLEWARE]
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
    def test_the_replay_of_an_error_with_status_200_is_marked_as_an_error(self, site, settings, accept):
        """An envelope would tell the client that its declined payment has succeeded."""
        settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": lambda *_: Response({"code": 402})}
        renderers = [JSONRenderer, BrowsableAPIRenderer]
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {}, renderer_classes=renderers))
        assert site.send(headers={"Accept": accept}).exception
        again = site.send()
        assert (again.status_code, again.headers[REPLAYED], again.exception) == (200, "true", True)

    @pytest.mark.wide
    def test_the_replay_of_an_exception_that_the_view_has_turned_into_a_success_is_no_error(self, site):
        handler = Handling(raises(lambda: api_exception(409)))
        site.add(viewset(handler, {}, handle_exception=lambda view, error: Response({"already": "subscribed"})))
        first, again = site.send(), site.send()
        assert_replays(again, first)
        assert not again.exception
