"""REST framework views with throttles, viewsets, permissions, and handlers that are chosen at run time."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest.mock import Mock

import pytest
from django.contrib import admin
from django.contrib.auth.models import User
from django.db import connections
from django.http import HttpResponse
from django.urls import include, path
from django.utils.decorators import method_decorator
from rest_framework.decorators import action, api_view, throttle_classes
from rest_framework.exceptions import ValidationError
from rest_framework.permissions import BasePermission
from rest_framework.response import Response
from rest_framework.routers import DefaultRouter, SimpleRouter
from rest_framework.serializers import ModelSerializer
from rest_framework.throttling import BaseThrottle, SimpleRateThrottle
from rest_framework.views import APIView
from rest_framework.viewsets import ModelViewSet, ViewSet

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.rest_framework_helpers import rest_settings
from tests.acceptance.scenarios.site import KEY, REPLAYED, Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, api_exception
from tests.acceptance.scenarios.ways import api_class, viewset

pytestmark = pytest.mark.usefixtures("committed")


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

    def test_the_throttles_of_a_decorated_function_apply(self, site):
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
@pytest.mark.parametrize(("rolls_back", "kept"), [(False, 1), (True, 0)], ids=["kept", "undone"])
def test_a_refusal_after_a_preview_keeps_its_writes_unless_the_policy_undoes_them(site, rolls_back, kept):
    class WithPreview(APIView):
        def dispatch(self, request):
            super().dispatch(request, is_preview=True)
            return super().dispatch(request, is_preview=False)

        def post(self, request, is_preview):
            if is_preview:
                return Response()
            effect()
            raise api_exception(402)

    policy = IdempotencyPolicy(rollback_on_exception=rolls_back)
    site.add(type("Charges", (IdempotencyMixin, WithPreview), {"idempotency_policy": policy}).as_view())
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, rows()) == (402, kept)
