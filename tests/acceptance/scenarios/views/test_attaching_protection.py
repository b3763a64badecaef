"""However it is attached, it works, or it fails before the handler's body runs; nothing runs unprotected in silence."""

from functools import partial, update_wrapper, wraps

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.admin.views.decorators import staff_member_required
from django.contrib.auth.decorators import login_not_required, login_required
from django.contrib.auth.middleware import LoginRequiredMiddleware
from django.contrib.auth.mixins import LoginRequiredMixin
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse, JsonResponse
from django.utils.decorators import decorator_from_middleware, method_decorator
from django.views import View
from django.views.decorators.clickjacking import xframe_options_deny as no_frames
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST
from rest_framework.decorators import action, api_view
from rest_framework.generics import CreateAPIView
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import GenericViewSet, ModelViewSet, ViewSet

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http import idempotent_view
from tests.acceptance.scenarios.site import assert_replays, effect, records, rows

pytestmark = pytest.mark.wide


def acts(self=None, request=None, *args, **kwargs):
    """The body of a REST framework handler."""
    return Response({"row": str(effect().pk)}, status=201)


def handler(name="post"):
    """A new function each time: marks stand on it."""

    def method(self, request, *args, **kwargs):
        return acts()

    method.__name__ = method.__qualname__ = name
    return method


def plain(request=None, *args, **kwargs):
    """The body of a Django view."""
    return HttpResponse(str(effect().pk), status=201)


def plain_function():
    def view(request):
        return plain()

    view.__qualname__ = "view"  # as if it stood in the module itself
    return view


def plain_method(self, request, *args, **kwargs):
    return plain()


async def async_function(request):
    return await sync_to_async(plain)()


async def async_method(self, request, *args, **kwargs):
    return await sync_to_async(plain)()


def async_class(*bases, **members):
    return view_class(*bases, View, post=async_method, **members)


def with_wraps(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def without_wraps(function):
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def by_partial(function):
    return update_wrapper(partial(lambda view, request: view(request), function), function)


def chooses(**views):
    """A view that has another one for each method."""

    def view(request):
        return views[request.method](request)

    return view


def calls_default(default):
    def view(request, call=default):
        return call(request)

    return view


class CallsSuper:
    def post(self, *args, **kwargs):
        return super().post(*args, **kwargs)


def own_dispatch():
    @method_decorator([login_required, idempotent_view], name="dispatch")
    class Things(View):
        post = plain_method

        def dispatch(self, *args, **kwargs):
            return super().dispatch(*args, **kwargs)

    return Things


def view_class(*bases, **members):
    return type("Things", bases, {"__module__": __name__, **members})


def viewset(create, policy=None, base=ViewSet):
    members = {"create": create} if policy is None else {"create": create, "idempotency_policy": policy}
    return view_class(IdempotencyMixin, base, **members).as_view({"post": "create"})


class Operation(type("Operation", (), {"__module__": "ninja.operation"})):  # type: ignore[misc]
    """One of Django Ninja, which authenticates in ``run``: what its ``decorate_view`` decorates."""

    def run(self, request):
        return plain()


class Endpoint:
    def run(self, request):
        return plain()


NONE = {"idempotency_policy": None}

WORKS = {
    # the mixin
    "mixin before the view class": lambda: view_class(IdempotencyMixin, APIView, post=handler()).as_view(),
    "mixin before a generic view": lambda: view_class(IdempotencyMixin, CreateAPIView, post=handler()).as_view(),
    "mixin inherited": lambda: view_class(view_class(IdempotencyMixin, APIView), post=handler()).as_view(),
    "mixin in a base without a view": lambda: view_class(
        view_class(IdempotencyMixin), APIView, post=handler()
    ).as_view(),
    "mixin behind a mixin": lambda: view_class(
        LoginRequiredMixin, IdempotencyMixin, APIView, post=handler()
    ).as_view(),
    "mixin in front of a mixin": lambda: view_class(
        IdempotencyMixin, LoginRequiredMixin, APIView, post=handler()
    ).as_view(),
    "mixin, class decorated": lambda: method_decorator(no_frames, name="dispatch")(
        view_class(IdempotencyMixin, APIView, post=handler())
    ).as_view(),
    "mixin, view decorated": lambda: no_frames(view_class(IdempotencyMixin, APIView, post=handler()).as_view()),
    # the mark
    "mark": lambda: viewset(idempotent(handler("create")), None),
    "mark with parentheses": lambda: viewset(idempotent()(handler("create"))),
    "mark with a policy": lambda: viewset(idempotent(IdempotencyPolicy())(handler("create"))),
    "mark without a policy of the class": lambda: view_class(
        IdempotencyMixin, APIView, post=idempotent(handler()), **NONE
    ).as_view(),
    "mark below a decorator": lambda: viewset(with_wraps(idempotent(handler("create")))),
    "mark above a decorator": lambda: viewset(idempotent(with_wraps(handler("create")))),
    "mark above a careless decorator": lambda: viewset(idempotent(without_wraps(handler("create")))),
    "mark below method_decorator": lambda: viewset(method_decorator(no_frames)(idempotent(handler("create")))),
    "bare mark through method_decorator": lambda: viewset(method_decorator([idempotent, no_frames])(handler("create"))),
    "mark through method_decorator": lambda: method_decorator(idempotent(), name="post")(
        view_class(IdempotencyMixin, APIView, post=handler(), **NONE)
    ).as_view(),
    "mark in a base class": lambda: view_class(
        view_class(IdempotencyMixin, APIView, post=idempotent(handler()), **NONE)
    ).as_view(),
    # @api_view
    "above api_view": lambda: idempotent(api_view(["POST"])(lambda request: acts())),
    "above api_view, with fields": lambda: idempotent(required=True)(api_view(["POST"])(lambda request: acts())),
    "above a decorated function": lambda: idempotent(api_view(["POST"])(with_wraps(lambda request: acts()))),
    "above api_view, below a decorator": lambda: no_frames(idempotent(api_view(["POST"])(lambda request: acts()))),
    "above as_view": lambda: idempotent(view_class(APIView, post=handler()).as_view()),
    # plain views
    "function": lambda: idempotent_view(plain_function()),
    "function with parentheses": lambda: idempotent_view()(plain_function()),
    "function with a policy": lambda: idempotent_view(IdempotencyPolicy())(plain_function()),
    "function below decorators": lambda: csrf_exempt(require_POST(login_required(idempotent_view(plain_function())))),
    "function above decorators": lambda: idempotent_view(csrf_exempt(require_POST(plain_function()))),
    "function below a careless decorator": lambda: without_wraps(idempotent_view(plain_function())),
    "function above a careless decorator": lambda: idempotent_view(endpoint="go")(without_wraps(plain_function())),
    "class": lambda: idempotent_view(view_class(View, post=plain_method)).as_view(),
    "class with parentheses": lambda: idempotent_view()(view_class(View, post=plain_method)).as_view(),
    "as_view": lambda: idempotent_view(view_class(View, post=plain_method).as_view()),
    "class that needs no login": lambda: idempotent_view(
        method_decorator(login_not_required, name="dispatch")(view_class(View, post=plain_method))
    ).as_view(),
    "dispatch through method_decorator": lambda: method_decorator(idempotent_view, name="dispatch")(
        view_class(View, post=plain_method)
    ).as_view(),
    "dispatch through method_decorator, with fields": lambda: method_decorator(
        idempotent_view(required=True), name="dispatch"
    )(view_class(View, post=plain_method)).as_view(),
    "post through method_decorator": lambda: method_decorator(idempotent_view, name="post")(
        view_class(View, post=plain_method)
    ).as_view(),
    "post of a class behind LoginRequiredMixin": lambda: method_decorator(idempotent_view, name="post")(
        view_class(LoginRequiredMixin, View, post=plain_method)
    ).as_view(),
    "a view for each method, and only that for GET needs a login": lambda: idempotent_view(endpoint="go")(
        chooses(GET=login_required(plain_function()), POST=plain_function())
    ),
    "a bound method with a name": lambda: idempotent_view(endpoint="endpoint")(Endpoint().run),
    "class behind login_required": lambda: login_required(
        idempotent_view(view_class(View, post=plain_method).as_view())
    ),
    "class behind login_required, with a dispatch of its own": lambda: own_dispatch().as_view(),
    "subclass of a decorated class": lambda: view_class(
        idempotent_view(view_class(View)), post=plain_method
    ).as_view(),
    "class with another handler that needs a login": lambda: idempotent_view(methods=["POST"])(
        view_class(View, post=plain_method, delete=method_decorator(login_required)(plain_method))
    ).as_view(),
    "subclass of a decorated class, behind LoginRequiredMixin": lambda: view_class(
        LoginRequiredMixin, idempotent_view(view_class(View)), post=plain_method
    ).as_view(),
    # asynchronous plain views
    "async function": lambda: idempotent_view(async_function),
    "async function below decorators": lambda: require_POST(login_required(idempotent_view(async_function))),
    "async function above decorators": lambda: idempotent_view(csrf_exempt(require_POST(async_function))),
    "async function, made synchronous": lambda: idempotent_view(endpoint="go")(async_to_sync(async_function)),
    "function, made asynchronous": lambda: idempotent_view(sync_to_async(plain_function())),
    "async class": lambda: idempotent_view(async_class()).as_view(),
    "async as_view": lambda: login_required(idempotent_view(async_class().as_view())),
    "async as_view, made synchronous": lambda: idempotent_view(async_to_sync(async_class().as_view())),
    "async dispatch through method_decorator": lambda: method_decorator(
        [no_frames, idempotent_view, csrf_exempt], name="dispatch"
    )(async_class()).as_view(),
    "async post through method_decorator": lambda: method_decorator(idempotent_view, name="post")(
        async_class()
    ).as_view(),
    "async subclass of a decorated class": lambda: view_class(
        idempotent_view(view_class(View)), post=async_method
    ).as_view(),
}  # fmt: skip


REFUSED_WHEN_MADE = {
    "IdempotencyMixin must come before": {
        "mixin behind the view class": lambda: view_class(APIView, IdempotencyMixin, post=handler()),
        "mixin behind a viewset": lambda: view_class(ViewSet, IdempotencyMixin, create=handler("create")),
        "mixin behind a model viewset": lambda: view_class(ModelViewSet, IdempotencyMixin),
        "mixin behind a view of the project": lambda: view_class(view_class(APIView, post=handler()), IdempotencyMixin),
        "mixin between two views": lambda: view_class(view_class(APIView), IdempotencyMixin, GenericViewSet),
    },
    "is not a REST framework view": {
        "mixin on a plain view": lambda: view_class(IdempotencyMixin, View, post=plain_method),
    },
    "must be an IdempotencyPolicy": {
        "a policy that is none": lambda: view_class(IdempotencyMixin, APIView, idempotency_policy={"required": True}),
    },
    "is for handlers, not for the class": {
        "mark on a class": lambda: idempotent(view_class(APIView, post=handler())),
        "mark on a class with the mixin": lambda: idempotent()(view_class(IdempotencyMixin, APIView, post=handler())),
        "mark on a plain class": lambda: idempotent(view_class(View, post=plain_method)),
    },
    "is not callable": {
        "mark on nothing": lambda: idempotent(required=True)("create"),
        "idempotent_view on a name": lambda: idempotent_view()("shop.views.pay"),
    },
    "a key has no effect there": {
        "mark on get": lambda: view_class(IdempotencyMixin, APIView, get=idempotent(handler("get"))),
        "mark on an action that reads": lambda: view_class(
            IdempotencyMixin, ViewSet, go=action(detail=False)(idempotent(handler("go")))
        ),
        "mark on dispatch": lambda: view_class(IdempotencyMixin, APIView, dispatch=idempotent(handler("dispatch"))),
    },
    "Asynchronous REST framework views cannot be protected": {
        "mark on an async handler": lambda: idempotent(async_method),
        "idempotent_view on an async REST framework class": lambda: idempotent_view(
            view_class(APIView, post=async_method)
        ),
    },
    "is a viewset": {
        "mark on a viewset's view": lambda: idempotent(
            view_class(ViewSet, create=handler("create")).as_view({"post": "create"})
        ),
    },
    "has IdempotencyMixin: set its idempotency_policy": {
        "mark on a protected view": lambda: idempotent(view_class(IdempotencyMixin, APIView, post=handler()).as_view()),
    },
    "is protected already": {
        "mark twice on api_view": lambda: idempotent(idempotent(api_view(["POST"])(lambda request: acts()))),
    },
    "goes directly above @api_view": {
        "mark far above api_view": lambda: idempotent(by_partial(api_view(["POST"])(lambda request: acts()))),
    },
    "has no field": {
        "a field that does not exist": lambda: idempotent(max_wiat=1),
        "idempotent_view, a field that does not exist": lambda: idempotent_view(scop=len),
    },
    "This is a REST framework view": {
        "idempotent_view on a REST framework class": lambda: idempotent_view(view_class(APIView, post=handler())),
        "idempotent_view on its view": lambda: idempotent_view(view_class(APIView, post=handler()).as_view()),
        "idempotent_view on a viewset's view": lambda: idempotent_view(viewset(handler("create"))),
        "idempotent_view on api_view": lambda: idempotent_view(api_view(["POST"])(lambda request: acts())),
        "idempotent_view far above api_view": lambda: idempotent_view(
            no_frames(api_view(["POST"])(lambda request: acts()))
        ),
        "idempotent_view over idempotent": lambda: idempotent_view(
            idempotent(api_view(["POST"])(lambda request: acts()))
        ),
        "idempotent_view on a view for each method, one of a REST framework class": lambda: idempotent_view(
            endpoint="go"
        )(chooses(POST=view_class(APIView, post=handler()))),
    },
    "checks access inside idempotent_view": {
        "idempotent_view on a class with LoginRequiredMixin": lambda: idempotent_view(
            view_class(LoginRequiredMixin, View, post=plain_method)
        ),
        "idempotent_view on its view, with LoginRequiredMixin": lambda: idempotent_view(
            view_class(LoginRequiredMixin, View, post=plain_method).as_view()
        ),
        "idempotent_view on a class whose dispatch needs a login": lambda: idempotent_view(
            method_decorator(login_required, name="dispatch")(view_class(View, post=plain_method))
        ),
        "idempotent_view on its view, whose dispatch needs a login": lambda: idempotent_view(
            method_decorator(login_required, name="dispatch")(view_class(View, post=plain_method)).as_view()
        ),
        "idempotent_view on a class with a handler that needs a login": lambda: idempotent_view(
            view_class(View, post=method_decorator(login_required)(plain_method))
        ),
        "idempotent_view on a class with a handler for staff": lambda: idempotent_view(
            view_class(View, post=method_decorator(staff_member_required)(plain_method))
        ),
        "idempotent_view above login_required": lambda: idempotent_view(csrf_exempt(login_required(plain_function()))),
        "idempotent_view above login_required, async": lambda: idempotent_view(
            csrf_exempt(login_required(async_function))
        ),
        "idempotent_view above login_required, made async": lambda: idempotent_view(
            sync_to_async(login_required(plain_function()))
        ),
        "idempotent_view on an async class with LoginRequiredMixin": lambda: idempotent_view(
            async_class(LoginRequiredMixin)
        ),
        "idempotent_view on an async class with a handler that needs a login": lambda: idempotent_view(
            view_class(View, post=method_decorator(login_required)(async_method))
        ),
        "idempotent_view on a class whose handler calls one that needs a login": lambda: idempotent_view(
            view_class(CallsSuper, view_class(View, post=method_decorator(login_required)(plain_method)))
        ),
        "idempotent_view on a view for each method, one of which needs a login": lambda: idempotent_view(endpoint="go")(
            chooses(POST=login_required(plain_function()))
        ),
        "idempotent_view on a partial whose argument needs a login": lambda: idempotent_view(endpoint="go")(
            partial(lambda view, request: view(request), login_required(plain_function()))
        ),
        "idempotent_view on a function whose default needs a login": lambda: idempotent_view(endpoint="go")(
            calls_default(login_required(plain_function()))
        ),
        "idempotent_view on a class with a static handler that needs a login": lambda: idempotent_view(
            view_class(View, post=staticmethod(login_required(plain_function())))
        ),
        "idempotent_view on an object that needs a login": lambda: idempotent_view(endpoint="go")(
            view_class(__call__=method_decorator(login_required)(plain_method))()
        ),
        "idempotent_view above a middleware that needs a login": lambda: idempotent_view(
            decorator_from_middleware(LoginRequiredMiddleware)(plain_function())
        ),
    },
    "This is an operation of Django Ninja": {
        "idempotent_view on an operation of Django Ninja": lambda: idempotent_view(endpoint="pay")(Operation().run),
    },
    "so a replay would skip it. Use permission_classes": {
        "mixin, a handler that needs a login": lambda: view_class(
            IdempotencyMixin, APIView, post=method_decorator(login_required)(handler())
        ).as_view(),
        "above api_view, a partial around a function that needs a login": lambda: idempotent(
            api_view(["POST"])(by_partial(login_required(plain_function())))
        ),
        "mixin, a handler for staff": lambda: view_class(
            IdempotencyMixin, APIView, post=method_decorator([no_frames, staff_member_required])(handler())
        ).as_view(),
        "mixin, what a handler calls needs a login": lambda: view_class(
            IdempotencyMixin, CreateAPIView, create=method_decorator(login_required)(handler("create"))
        ).as_view(),
        "mixin, a handler that calls one that needs a login": lambda: view_class(
            IdempotencyMixin, CallsSuper, view_class(APIView, post=method_decorator(login_required)(handler()))
        ).as_view(),
    },
    "has idempotent_view already": {
        "idempotent_view twice": lambda: idempotent_view(idempotent_view(plain_function())),
        "idempotent_view twice on an async function": lambda: idempotent_view(idempotent_view(async_function)),
        "idempotent_view on a subclass of a decorated class": lambda: idempotent_view(
            view_class(idempotent_view(view_class(View)), post=plain_method)
        ),
        "idempotent_view on the view of a decorated class": lambda: idempotent_view(
            idempotent_view(view_class(View, post=plain_method)).as_view()
        ),
    },
}
"""The mistakes, under the words with which each is refused."""

REFUSED_BEFORE_THE_BODY = {
    "mark without the mixin": lambda: view_class(APIView, post=idempotent(handler())).as_view(),
    "mark on an action without the mixin": lambda: view_class(
        ViewSet, go=action(detail=False, methods=["post"])(idempotent(handler("go")))
    ).as_view({"post": "go"}),
    "mark below api_view": lambda: api_view(["POST"])(idempotent(lambda request: acts())),
    "mark below a careless decorator": lambda: viewset(without_wraps(idempotent(handler("create")))),
    "mark below a careless decorator, without a policy": lambda: view_class(
        IdempotencyMixin, ViewSet, create=without_wraps(idempotent(handler("create"))), **NONE
    ).as_view({"post": "create"}),
    "mark twice": lambda: viewset(idempotent(idempotent(handler("create")))),
    "mark on what the handler calls": lambda: view_class(
        IdempotencyMixin,
        ViewSet,
        create=lambda self, request: self.go(request),
        go=idempotent(handler("go")),
        **NONE,
    ).as_view({"post": "create"}),
    "mark on a plain function": lambda: idempotent(plain_function()),
    "mark on a plain view": lambda: idempotent(view_class(View, post=plain_method).as_view()),
    "mark in a plain class": lambda: view_class(View, post=idempotent(plain_method)).as_view(),
    "idempotent_view on a method": lambda: view_class(View, post=idempotent_view(plain_method)).as_view(),
    "idempotent_view on a handler for staff": lambda: view_class(
        View, post=method_decorator([idempotent_view, staff_member_required])(plain_method)
    ).as_view(),
    "idempotent_view on a handler that calls one that needs a login": lambda: method_decorator(
        idempotent_view, name="post"
    )(view_class(CallsSuper, view_class(View, post=method_decorator(login_required)(plain_method)))).as_view(),
    "idempotent_view on dispatch with LoginRequiredMixin": lambda: method_decorator(idempotent_view, name="dispatch")(
        view_class(LoginRequiredMixin, View, post=plain_method)
    ).as_view(),
    "subclass of a decorated class, in front of LoginRequiredMixin": lambda: view_class(
        idempotent_view(view_class(View)), LoginRequiredMixin, post=plain_method
    ).as_view(),
    "subclass of a decorated class, with a handler that needs a login": lambda: view_class(
        idempotent_view(view_class(View)), post=method_decorator(login_required)(plain_method)
    ).as_view(),
}


def test_works(committed, site, case, in_atomic_requests):
    for name, attach in WORKS.items():
        in_atomic_requests("async" not in name)  # Django refuses it for asynchronous views.
        with case(name):
            site.add(attach())
            first = site.send()
            assert first.status_code == 201
            assert_replays(site.send(), first)
            assert (rows(), records("sealed")) == (1, 1)
            assert site.send(None).status_code == 400


def test_refused_when_made(subtests):
    for says, mistakes in REFUSED_WHEN_MADE.items():
        for name, attach in mistakes.items():
            with subtests.test(name), pytest.raises((TypeError, ValueError), match=says):
                attach()


def test_refused_before_the_body(committed, site, case):
    for name, attach in REFUSED_BEFORE_THE_BODY.items():
        with case(name):
            site.add(attach())
            for key in ("k", None):
                assert site.send(key).status_code in (400, 500)
            assert (rows(), records()) == (0, 0)


def test_a_mark_without_the_mixin_says_what_is_missing(committed, site):
    site.add(view_class(APIView, post=idempotent(handler())).as_view())
    site.client("ann").raise_request_exception = True
    with pytest.raises(ImproperlyConfigured, match="needs IdempotencyMixin"):
        site.send()


def no_response(answer=None):
    effect()
    return answer


def test_what_is_no_response_has_no_effect(committed, site, case):
    """And is refused, by the REST framework in words of its own."""
    site.client("ann").raise_request_exception = True
    for name, view, says in (
        ("nothing", idempotent_view(endpoint="nothing")(lambda request: no_response()), "not NoneType"),
        ("text", idempotent_view(endpoint="text")(lambda request: no_response("201")), "not str"),
        (
            "nothing from the REST framework",
            view_class(IdempotencyMixin, APIView, post=lambda self, request: no_response()).as_view(),
            "Expected a `Response`",
        ),
    ):
        with case(name):
            site.add(view)
            with pytest.raises((TypeError, AssertionError), match=says):
                site.send()
            assert (rows(), records()) == (0, 0)


def test_what_becomes_a_response_further_out_is_refused(committed, site):
    """The functions of Django Ninja return data: its success must not be sent for an effect that was rolled back."""
    view = idempotent_view(endpoint="data")(lambda request: no_response({"paid": 1}))
    site.add(lambda request: JsonResponse(view(request)))
    assert site.send().status_code == 500
    assert (rows(), records()) == (0, 0)


def test_a_method_that_the_view_lacks_leaves_no_record(committed, site):
    site.add(view_class(IdempotencyMixin, APIView, put=handler("put")).as_view(), "rest")
    site.add(idempotent_view(require_POST(plain_function())), "plain")
    for to in ("/rest/", "/plain/"):
        assert site.send(to=to, method="PATCH").status_code == 405
    assert (rows(), records()) == (0, 0)
    assert site.send(to="/plain/").status_code == 201
