"""Views of each kind: those that ``protect()`` protects, those that are protected already, and those it leaves out."""

from functools import partial, wraps

import wrapt
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import Group
from django.core.exceptions import PermissionDenied
from django.db import transaction
from django.http import JsonResponse
from django.utils.decorators import method_decorator
from django.views import View
from django.views.decorators.csrf import csrf_exempt, csrf_protect
from django.views.decorators.http import require_POST
from rest_framework.authentication import SessionAuthentication
from rest_framework.decorators import action, api_view, authentication_classes
from rest_framework.permissions import IsAdminUser, IsAuthenticated
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSetMixin

from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http import idempotent_view


def order(request, **kwargs):
    return JsonResponse({"id": Group.objects.create(name=str(Group.objects.count())).pk, **kwargs}, status=201)


async def async_order(request):
    return JsonResponse({"id": (await Group.objects.acreate(name="async")).pk}, status=201)


@api_view(["POST"])
@authentication_classes([SessionAuthentication])
def api_order(request):
    return order(request)


def calls_a_view(request):
    return Api.as_view()(request)


def staff_only(view):
    @wraps(view)
    def checked(request, *args, **kwargs):
        if not request.user.is_staff:
            raise PermissionDenied
        return view(request, *args, **kwargs)

    return checked


@wrapt.decorator
def staff_by_wrapt(wrapped, instance, args, kwargs):
    return staff_only(wrapped)(*args, **kwargs)


class StaffProxy(wrapt.ObjectProxy):
    def __call__(self, request):
        return staff_only(self.__wrapped__)(request)


def without_wraps(view):
    return lambda request: view(request) if request.user.is_staff else JsonResponse({}, status=403)


class Base(APIView):
    authentication_classes = (SessionAuthentication,)
    permission_classes = (IsAuthenticated,)
    throttle_classes = ()


class Api(Base):
    def post(self, request, **kwargs):
        return order(request, **kwargs)


class Orders(ViewSetMixin, Base):
    def create(self, request):
        return order(request)

    @action(detail=False, methods=["post"], permission_classes=[IsAdminUser])
    def refund(self, request):
        return order(request)


class Page(View):
    def post(self, request):
        return order(request)

    def patch(self, request):
        return self.post(request)


class AsyncPage(View):
    async def post(self, request):
        return await async_order(request)


class WithRole(Api):
    @classmethod
    def as_view(cls, role):
        return super().as_view()


class AnswersInDispatch(View):
    def dispatch(self, request):
        return order(request)


def namesake(cls, *mixins, **attributes):
    return type(cls.__name__, (*mixins, cls), {"__module__": __name__, **attributes})


def decorated(cls, name, decorator):
    return method_decorator(decorator, name=name)(namesake(cls))


def assert_replayed(first, retry):
    assert (first.status_code, retry.status_code, retry.get("Idempotent-Replayed")) == (201, 201, "true")
    assert retry.content == first.content


PROTECTED = {
    "APIView": Api.as_view(),
    "viewset": Orders.as_view({"post": "create"}),
    "api_view": api_order,
    "function": order,
    "function with harmless decorators": csrf_exempt(require_POST(transaction.atomic(order))),
    "asynchronous function": async_order,
    "View": Page.as_view(),
    "View under csrf_exempt": csrf_exempt(Page.as_view()),
    "View with an atomic handler": decorated(Page, "post", transaction.atomic).as_view(),
    "login_required function": login_required(order),
    "login_required View": login_required(Page.as_view()),
    "login_required APIView": login_required(Api.as_view()),
    "asynchronous View": AsyncPage.as_view(),
    "own as_view": WithRole.as_view(role="clerk"),
}

OWN = {
    "APIView": namesake(Api, IdempotencyMixin).as_view(),
    "viewset": namesake(Orders, IdempotencyMixin).as_view({"post": "create"}),
    "api_view": idempotent(api_order),
    "function": login_required(idempotent_view(order)),
    "login_required function": login_required(idempotent_view(order)),
    "View": idempotent_view(namesake(Page)).as_view(),
}

LEFT = {
    "unknown decorator below login_required": (login_required(staff_only(order)), "skip one of its decorators"),
    "unknown decorator above login_required": (staff_only(login_required(order)), "skip one of its decorators"),
    "csrf_protect function": (csrf_protect(order), "skip one of its decorators"),
    "function under an unknown decorator": (staff_only(order), "skip one of its decorators"),
    "function under one without wraps": (without_wraps(order), "skip one of its decorators"),
    "decorated handler": (decorated(Page, "post", staff_only).as_view(), "skip one of its decorators"),
    "csrf_protect handler": (decorated(Page, "post", csrf_protect).as_view(), "skip one of its decorators"),
    "open APIView": (decorated(Api, "post", staff_only).as_view(permission_classes=[]), "skip one of its decorators"),
    "login_required handler": (decorated(Api, "post", login_required).as_view(), "checks access inside"),
    "decorated APIView": (staff_only(Api.as_view()), "run again for each retry"),
    "decorated viewset": (staff_only(Orders.as_view({"post": "create"})), "run again for each retry"),
    "csrf_protect View": (csrf_protect(Page.as_view()), "run again for each retry"),
    "APIView under a decorator without wraps": (without_wraps(Api.as_view()), "run again for each retry"),
    "wrapt around a function": (staff_by_wrapt(order), "skip one of its decorators"),
    "wrapt around a harmless decorator": (staff_by_wrapt(require_POST(order)), "skip one of its decorators"),
    "wrapt around a handler": (
        namesake(Page, post=staff_by_wrapt(transaction.atomic(Page.post))).as_view(),
        "skip one of its decorators",
    ),
    "wrapt around an APIView": (staff_by_wrapt(Api.as_view()), "run again for each retry"),
    "wrapt around a View": (staff_by_wrapt(Page.as_view()), "run again for each retry"),
    "proxy around an APIView": (StaffProxy(Api.as_view()), "run again for each retry"),
    "proxy around a View": (StaffProxy(Page.as_view()), "run again for each retry"),
    "own dispatch": (AnswersInDispatch.as_view(), "without calling a handler"),
    "atomic APIView": (decorated(Api, "dispatch", transaction.atomic).as_view(), "atomic() is around"),
    "atomic View": (decorated(Page, "dispatch", transaction.atomic).as_view(), "atomic() is around"),
    "non_atomic_requests": (transaction.non_atomic_requests(Api.as_view()), "non_atomic_requests"),
    "lambda": (lambda request: order(request, shop=1), "no name of its own"),
    "partial": (partial(order, shop=1), "no name of its own"),
    "function that calls a view": (calls_a_view, "calls another view"),
}
