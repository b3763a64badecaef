"""``protect()`` and ``@idempotent`` guard the instance that the project's own view makes, and no other."""

import gc
from functools import wraps
from inspect import signature
from weakref import ref

import pytest
from django.contrib.auth.decorators import user_passes_test
from django.contrib.auth.models import Group, User
from django.contrib.syndication.views import Feed
from django.core.exceptions import ImproperlyConfigured
from django.http import Http404, JsonResponse
from django.template import engines
from django.template.response import SimpleTemplateResponse
from django.urls import path
from django.views.decorators.cache import cache_page
from rest_framework.permissions import BasePermission

from django_idempotency.checks.registered import check_views
from django_idempotency.drf import idempotent
from django_idempotency.urls import protect

from .views import Api, AsyncPage, Page, assert_replayed, namesake, order, staff_only

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

WAYS = {
    "protect an APIView": (Api, lambda view: protect([path("", view)], mode="atomic", required=False)),
    "protect a View": (Page, lambda view: protect([path("", view)], mode="atomic", required=False)),
    "idempotent": (Api, lambda view: [path("", idempotent(required=False)(view))]),
}
each_way = pytest.mark.parametrize(("base", "apply"), WAYS.values(), ids=WAYS)


@pytest.mark.parametrize("way", ["protect an APIView", "idempotent"])
def test_a_table_of_roles_finds_the_class_of_the_view(serve, send, way):
    class HasRole(BasePermission):
        def has_permission(self, request, view):
            return roles.get(type(view)) in (None, request.user.username)

    cls = namesake(Api, permission_classes=[HasRole])
    roles = {cls: "treasurer"}
    serve(WAYS[way][1](cls.as_view()))
    assert (send().status_code, send(key=None).status_code) == (403, 403)


@each_way
def test_a_class_with_hooks_of_its_own_is_protected_and_each_hook_runs_once(serve, send, base, apply):
    hooks = []

    class Meta(type):
        def __new__(cls, name, bases, members, **options):
            hooks.append(f"metaclass of {name}")
            return super().__new__(cls, name, bases, members, **options)

    class Registered(base):
        def __init_subclass__(cls, role):
            hooks.append(role)

        @classmethod
        def as_view(cls, shop):
            hooks.append(shop)
            return super().as_view()

    class Own(Registered, metaclass=Meta, role="clerk"):
        pass

    serve(apply(Own.as_view("north")))
    assert_replayed(send(), send())
    assert (hooks, Own.__subclasses__()) == (["metaclass of Own", "clerk", "north"], [])


@each_way
def test_the_arguments_of_an_own_as_view_still_decide(serve, send, base, apply):
    class Own(base):
        @classmethod
        def as_view(cls, is_staff):
            view = super().as_view()

            def counted(request):
                calls.append(request.method)
                return view(request)

            return user_passes_test(lambda user: user.is_staff == is_staff)(wraps(view)(counted))

    calls = []
    serve(apply(Own.as_view(is_staff=True)))
    assert_replayed(send(), send())
    User.objects.update(is_staff=False)
    assert (send().status_code, calls) == (302, ["POST", "POST"])


@each_way
@pytest.mark.parametrize("skips_super", [False, True])
def test_a_class_with_its_own_new_is_protected_and_is_unchanged_elsewhere(serve, send, base, apply, skips_super):
    made = []

    class Own(base):
        shop = None

        def __new__(cls, **options):
            made.append(options)
            return object.__new__(cls) if skips_super else super().__new__(cls)

    serve([*apply(Own.as_view(shop=1)), path("elsewhere", Own.as_view(shop=2))])
    assert_replayed(send(), send())
    assert [send("/elsewhere").get("Idempotent-Replayed") for _ in range(2)] == [None, None]
    assert (Group.objects.count(), made) == (3, [{"shop": 1}] * 2 + [{"shop": 2}] * 2)
    assert vars(Own()) == {}


@each_way
def test_a_view_that_it_calls_is_not_guarded_even_if_it_has_the_same_class(serve, send, base, apply):
    class Twice(base):
        is_inner = False

        def post(self, request):
            if self.is_inner:
                return order(request)
            inner = Twice.as_view(is_inner=True)
            inner(getattr(request, "_request", request))
            return inner(getattr(request, "_request", request))

    serve(apply(Twice.as_view()))
    assert_replayed(send(), send())
    assert Group.objects.count() == 2


def test_an_asynchronous_view_that_it_calls_is_not_guarded(serve, send):
    class Outer(AsyncPage):
        is_inner = False

        async def post(self, request):
            return await (super().post(request) if self.is_inner else Outer.as_view(is_inner=True)(request))

    serve(protect([path("", Outer.as_view())], mode="atomic"))
    assert_replayed(send(), send())


@each_way
def test_a_view_that_another_package_builds_anew_stays_protected(serve, send, base, apply):
    """django-injector and wireup do so, and read the signature of the class."""

    class Own(base):
        def __init__(self, mailer: int = 0):
            super().__init__()

    def rebuild(old):
        def view(request):
            self = old.view_class(**old.view_initkwargs, mailer=1)
            self.setup(request)
            return self.dispatch(request)

        view.view_class, view.view_initkwargs = old.view_class, old.view_initkwargs
        return view

    patterns = [*apply(Own.as_view()), path("elsewhere", Own.as_view())]
    for pattern in patterns[0], patterns[-1]:
        pattern.callback = rebuild(pattern.callback)
    serve(patterns)
    assert_replayed(send(), send())
    assert [send("/elsewhere").get("Idempotent-Replayed") for _ in range(2)] == [None, None]
    assert list(signature(Own).parameters) == ["mailer"]


@pytest.mark.parametrize("key", [None, "k"])
def test_a_page_finds_the_post_that_its_view_has_set(serve, send, key):
    class Comment(Page):
        def post(self, request):
            self.post = "a blog post"
            return SimpleTemplateResponse(engines.all()[0].from_string("{{ view.post }}"), {"view": self})

    serve(protect([path("", Comment.as_view())], mode="atomic", required=False))
    assert send(key=key).content == b"a blog post"


def test_a_success_with_a_key_that_has_passed_no_guard_is_an_error(serve, send):
    class Own(Page):
        @classmethod
        def as_view(cls):
            return wraps(super().as_view())(lambda request: JsonResponse({}))

    serve(protect([path("", Own.as_view())], mode="atomic", required=False))
    assert send(key=None).status_code == 200
    with pytest.raises(ImproperlyConfigured, match="nothing protects"):
        send()


@each_way
def test_an_own_as_view_that_calls_the_view_twice_acts_once(serve, send, base, apply):
    class Own(base):
        @classmethod
        def as_view(cls):
            view = super().as_view()
            return wraps(view)(lambda request: view(request) and view(request))

    serve(apply(Own.as_view()))
    assert (send().status_code, Group.objects.count()) == (201, 1)


def test_an_as_view_that_chooses_among_views_is_refused():
    class Own(Page):
        @classmethod
        def as_view(cls):
            view, other = super().as_view(), Api.as_view()
            return wraps(view)(lambda request: (other if request.GET else view)(request))

    with pytest.raises(ImproperlyConfigured, match="several views"):
        protect([path("", Own.as_view())], mode="atomic")


def test_an_unknown_decorator_is_refused_around_an_own_as_view_too():
    class Own(Page):
        @classmethod
        def as_view(cls):
            return super().as_view()

    with pytest.raises(ImproperlyConfigured, match="run again for each retry"):
        protect([path("", staff_only(Own.as_view()))], mode="atomic")


@pytest.mark.parametrize("failing", [None, "setup", "post"])
def test_a_request_leaves_no_cycle_that_keeps_the_view_and_its_body_alive(rf, failing):
    class Own(Page):
        failing_step = failing

        def setup(self, request):
            super().setup(request)
            self.note("setup")

        def post(self, request):
            self.note("post")
            return JsonResponse({})

        def note(self, step):
            Own.latest = ref(self)
            if step == self.failing_step:
                raise Http404

    (pattern, _) = protect([path("", Own.as_view())], mode="atomic", scope=lambda _: "ann")
    gc.disable()
    try:
        try:
            pattern.callback(rf.post("/", headers={"Idempotency-Key": "k"}))
        except Http404:
            assert failing
        assert Own.latest() is None
    finally:
        gc.enable()


class News(Feed):
    title = link = description = "/"


@pytest.mark.parametrize("feed", [News(), cache_page(60)(News())], ids=["bare", "cached"])
def test_a_feed_is_left_as_it_is(serve, feed):
    patterns = protect([path("", feed)], mode="atomic")
    serve(patterns)
    assert (patterns[0].callback, check_views()) == (feed, [])


def test_each_advice_to_add_the_mixin_names_the_mode(serve, send, caplog):
    patterns, advice = [path("", staff_only(Api.as_view()))], 'with mode="at_most_once" in its policy'
    with pytest.raises(ImproperlyConfigured, match=advice):
        protect(patterns, mode="at_most_once")
    serve(protect(patterns, mode="at_most_once", strict=False))
    send()
    assert (advice in check_views()[0].hint, advice in caplog.text) == (True, True)
