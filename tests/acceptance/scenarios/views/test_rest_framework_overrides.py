"""REST framework views that do what no tutorial shows: other methods, other responses, no renderer to speak of."""

import contextlib
import logging
import traceback
from functools import cached_property

import pytest
from django.core.exceptions import PermissionDenied
from django.http import StreamingHttpResponse
from django.urls import path
from rest_framework.exceptions import ValidationError
from rest_framework.renderers import BrowsableAPIRenderer
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSet

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, idempotent
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, raises
from tests.acceptance.scenarios.ways import Reply, api_class, every_framework, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


class TestMethods:
    """A handler is protected by the method that leads to it, wherever that is written."""

    @every_framework
    def test_in_the_letters_of_a_header(self, site, way):
        handler = Handling(answers())
        view = way(handler, {})

        def overriding(request, **arguments):
            request.method = "Patch"
            return view(request, **arguments)

        site.add(overriding)
        first = site.send()
        assert_replays(site.send(), first)
        assert (handler.entered, rows()) == (1, 1)

    def test_chosen_after_dispatch_has_begun(self, site):
        def initialize_request(view, request, *args, **kwargs):
            request.method = "PATCH"
            return super(type(view), view).initialize_request(request, *args, **kwargs)

        handler = Handling(answers())
        site.add(viewset(handler, {}, initialize_request=initialize_request))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert (handler.entered, rows()) == (1, 1)

    def test_put_there_by_initial(self, site):
        handler = Handling(answers())

        def initial(view, request, *args, **kwargs):
            super(type(view), view).initial(request, *args, **kwargs)
            view.post = view.post.args[1]  # the handler itself

        site.add(viewset(handler, {}, initial=initial))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert (handler.entered, rows()) == (1, 1)
        assert site.send(method="TRACE").status_code == 405

    def test_a_row_in_an_attribute_named_post_is_no_handler(self, site):
        class Rename(IdempotencyMixin, APIView):
            def initial(self, request, *args, **kwargs):
                super().initial(request, *args, **kwargs)
                self.post = effect("old")

            def patch(self, request):
                self.post.memo = "new"
                self.post.save()
                return Response()

        site.add(Rename.as_view())
        row = site.send(method="PATCH").renderer_context["view"].post
        row.refresh_from_db()
        assert row.memo == "new"

    def test_a_look_up_named_post_finds_the_request_of_the_rest_framework(self, site):
        class Rename(IdempotencyMixin, APIView):
            @cached_property
            def post(self):
                return type(self.request).__name__

            def patch(self, request):
                return Response(self.post)

        site.add(Rename.as_view())
        assert site.send(method="PATCH").json() == "Request"

    def test_an_attribute_named_action_may_differ_for_the_retry(self, site):
        def initial(view, request):
            view.action = "unlike" if rows() else "like"

        site.add(api_class(Handling(answers()), {}, initial=initial))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)

    def test_a_viewset_that_chooses_another_action_for_the_retry_does_not_run_it(self, site):
        def initial(view, request):
            view.action = "update" if rows() else "create"

        site.add(viewset(Handling(answers()), {}, initial=initial))
        assert site.send().status_code == 201
        assert (problem(site.send()), rows()) == ("key-reused", 1)

    def test_finalize_response_may_deny_a_replay(self, site):
        def finalize_response(view, request, response):
            if "Blocked" in request.headers:
                raise PermissionDenied
            return APIView.finalize_response(view, request, response)

        site.add(api_class(Handling(answers()), {}, finalize_response=finalize_response))
        assert site.send().status_code == 201
        assert site.send(headers={"Blocked": "1"}).status_code == 403

    def test_called_by_another_one_with_keywords(self, site):
        class Change(IdempotencyMixin, APIView):
            @idempotent
            def put(self, request):
                """Change it."""
                return Response({"made": effect().pk, "help": self.put.__doc__})

            patch = put

        class Changed(Change):
            @idempotent
            def patch(self, request):
                return self.put(request=request)

        site.add(Changed.as_view())
        first = site.send(method="PATCH")
        assert (first.status_code, first.json()["help"]) == (200, "Change it.")
        assert_replays(site.send(method="PATCH"), first)

    def test_with_arguments_in_the_url_that_have_names_of_ours(self, site):
        handler = Handling(answers())
        site.urlpatterns.append(path("pay/<method>/<handler>/", viewset(handler, {})))
        first = site.send(to="/pay/card/ann/")
        assert first.status_code == 201
        assert_replays(site.send(to="/pay/card/ann/"), first)
        assert (handler.entered, rows()) == (1, 1)

    def test_one_handler_that_calls_another_one(self, site):
        handler = Handling(answers())
        cls = api_class(handler, {}).cls

        class Things(cls):
            def post(self, request):
                return self.patch(request)

        site.add(Things.as_view())
        first = site.send()
        assert_replays(site.send(), first)
        assert (handler.entered, rows(), records()) == (1, 1, 1)

    def test_one_handler_that_gets_along_without_another_one(self, site):
        """What the outer one wrote is not undone by the failure of the inner one."""

        class Things(IdempotencyMixin, APIView):
            def post(self, request):
                effect()
                with contextlib.suppress(ValidationError):
                    self.patch(request)
                return Response(status=201)

            def patch(self, request):
                raise ValidationError

        site.add(Things.as_view())
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert rows() == 1

    @pytest.mark.parametrize(("rolls_back", "kept"), [(False, 2), (True, 1)], ids=["kept", "undone"])
    def test_a_dispatch_that_tries_again(self, site, mode, rolls_back, kept):
        """Under one claim. The row of the first try stays as it does without a key, unless the policy undoes it."""

        class TryAgain:
            def dispatch(self, request, *args, **kwargs):
                try:
                    return super().dispatch(request, *args, **kwargs)
                except ConnectionError:
                    return super().dispatch(request, *args, **kwargs)

        class Things(IdempotencyMixin, TryAgain, APIView):
            idempotency_policy = IdempotencyPolicy(mode=mode, rollback_on_exception=rolls_back)
            post = staticmethod(Handling(raises(ConnectionError), lambda call: Response({"n": effect().memo}, 201)))

        site.add(Things.as_view())
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert (rows(), records()) == (kept, 1)

    def test_an_asynchronous_view_is_refused_when_it_is_made(self):
        async def handler(self, request):
            raise AssertionError

        # A class of adrf is asynchronous as a whole, even if the handler in use is not.
        for base, members in (
            (APIView, {"post": handler}),
            (ViewSet, {"create": handler}),
            (ViewSet, {"create": lambda self, request: None, "view_is_async": True}),
        ):
            cls = type("Things", (IdempotencyMixin, base), members)
            with pytest.raises(TypeError, match="Things: Asynchronous"):
                cls.as_view(**({"actions": {"post": "create"}} if base is ViewSet else {}))


class TestFinalizing:
    """What a project does to each response may need what only the handler gives. The answer is sent all the same."""

    def test_with_data_that_a_refusal_has_not(self, site, caplog):
        def finalize_response(view, request, response, *args, **kwargs):
            response = super(type(view), view).finalize_response(request, response, *args, **kwargs)
            response["X-Count"] = str(response.data["count"])
            return response

        handler = Handling(lambda call: Reply(201, {"count": answers()(call).status}))
        site.add(viewset(handler, {}, finalize_response=finalize_response))
        first = site.send()
        assert first.headers["X-Count"] == "201"
        with caplog.at_level(logging.ERROR, "django_idempotency"):
            assert_replays(site.send(), first)
            refusal = site.send(body={"other": 1})
        assert (problem(refusal), refusal.data) == ("key-reused", refusal.json()), "a middleware may send the data"
        assert [record.message.partition(" ")[0] for record in caplog.records] == ["finalize_response"]
        assert (handler.entered, rows()) == (1, 1)

    def test_into_a_stream(self, site):
        def finalize_response(view, request, response, *args, **kwargs):
            response = super(type(view), view).finalize_response(request, response, *args, **kwargs)
            return StreamingHttpResponse(iter([response.render().content]), status=response.status_code)

        handler = Handling(lambda call: Reply(201, {"status": answers()(call).status}))
        site.add(viewset(handler, {}, finalize_response=finalize_response))
        first, again = site.send(), site.send()
        assert (first.status_code, first.getvalue()) == (again.status_code, again.content) == (201, b'{"status":201}')
        assert handler.entered == 1


class TestRenderers:
    def test_a_view_for_people_alone_is_recorded_as_json(self, site):
        handler = Handling(lambda call: Reply(201, {"status": answers()(call).status}))
        site.add(viewset(handler, {}, renderer_classes=[BrowsableAPIRenderer]))
        headers = {"Accept": "text/html"}
        first, again = site.send(headers=headers), site.send(headers=headers)
        assert first.headers["Content-Type"].startswith("text/html")
        assert (again.status_code, again.json()) == (201, {"status": 201})
        assert (handler.entered, rows()) == (1, 1)

    def test_a_project_answers_for_us_as_its_views_do(self, site):
        def answer(view, error):
            return Response({"code": error.slug}, status=418)

        site.add(viewset(Handling(answers()), {}, get_idempotency_error_response=answer))
        for accepts in ("application/json", "text/html"):
            response = site.send(None, headers={"Accept": accepts})
            assert (response.status_code, response.json()) == (418, {"code": "missing-key"})


def test_a_report_of_an_error_shows_no_attribute_of_the_view(site):
    class Pay(IdempotencyMixin, APIView):
        def post(self, request):
            self.token = "the secret".upper()
            raise LookupError

    site.add(Pay.as_view())
    frames = traceback.walk_tb(site.send().exc_info[2])
    assert "THE SECRET" not in repr([frame.f_locals for frame, _ in frames])
