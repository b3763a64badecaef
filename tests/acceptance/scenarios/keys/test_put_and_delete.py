"""Unless a project lists its methods, a PUT or DELETE needs no key, and is protected if it has one."""

import pytest
from asgiref.sync import sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyMode
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_header
from django_idempotency.urls import protect
from django_idempotency.urls.discovery.endpoints import find_endpoints
from tests.acceptance.scenarios.shared_checks import OTHER
from tests.acceptance.scenarios.site import KEY, Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import api_class, async_function, function, view_class, viewset

pytestmark = pytest.mark.usefixtures("committed")

each_method = pytest.mark.parametrize("method", ["PUT", "DELETE"])
# @idempotent covers each method of its handler anyway.
each_way = pytest.mark.parametrize("way", [viewset, api_class, function, async_function, view_class])


def book(request):
    return HttpResponse(str(effect().pk), status=201)


class Fee(View):
    def put(self, request):
        return book(request)

    delete = put


class AsyncFee(View):
    async def put(self, request):
        return await sync_to_async(book)(request)

    delete = put


class RestFee(APIView):
    def put(self, request):
        return Response(str(effect().pk), status=201)

    delete = put


class Forwarding(View):
    """As with Django's DeleteView and FormView, one handler calls another."""

    def delete(self, request):
        return book(request)

    def post(self, request):
        return self.delete(request)

    def put(self, request):
        return self.post(request)


def assert_is_optional(site, heard, method):
    first = site.send(method=method)
    assert_replays(site.send(method=method), first)
    assert_replays(site.send(None, method=method, headers={"X-Idempotency-Key": "a-key"}), first)
    assert problem(site.send(body={"amount": "2"}, method=method)) == "key-reused"
    assert rows() == 1
    heard.take()
    assert [site.send(None, method=method).status_code for _ in range(2)] == [201, 201]
    assert (rows(), records()) == (3, 1)
    assert heard.take() == []  # It lacks nothing, so it must not look like an old client.


@each_way
@each_method
def test_a_key_is_honoured_and_not_required(site, heard, way, method, mode):
    site.add(way(Handling(answers()), {"mode": mode}))
    assert problem(site.send(None)) == "missing-key"
    assert_is_optional(site, heard, method)


@each_method
@pytest.mark.parametrize(
    "view", [book, Fee.as_view(), AsyncFee.as_view(), RestFee.as_view()], ids=["function", "class", "async", "rest"]
)
def test_protect_honours_a_key_and_requires_none(site, heard, view, method):
    site.urlpatterns += protect([path("things/", view)], mode="atomic")
    (endpoint,) = (each for each in find_endpoints() if each.method == method)
    assert (endpoint.is_protected, endpoint.policy and endpoint.policy.required) == (True, False)
    assert_is_optional(site, heard, method)


@pytest.mark.wide
@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
def test_protect_claims_once_if_a_handler_calls_another(site, method):
    site.urlpatterns += protect([path("things/", Forwarding.as_view())], mode="atomic")
    first = site.send(method=method)
    assert_replays(site.send(method=method), first)
    assert (first.status_code, rows(), records()) == (201, 1, 1)


@pytest.mark.wide
def test_a_protected_put_may_call_a_protected_post(site):
    @method_decorator(idempotent_view(endpoint="put", methods=["PUT"]), name="put")
    @method_decorator(idempotent_view(endpoint="post"), name="post")
    class Form(Forwarding):
        pass

    site.add(Form.as_view())
    first = site.send(method="PUT")
    assert_replays(site.send(method="PUT"), first)
    assert (first.status_code, rows()) == (201, 1)


@pytest.mark.wide
def test_protect_names_a_view_whose_delete_it_cannot_protect():
    urls = [path("things/", transaction.non_atomic_requests(Fee.as_view()))]
    with pytest.raises(ImproperlyConfigured, match="Fee"):
        protect(urls, mode="atomic", strict=True)
    assert protect(urls, mode="atomic", strict=True, methods=["POST"])[0].callback is urls[0].callback


@pytest.mark.wide
@each_way
def test_where_only_the_listed_methods_count(site, case, settings, way):
    for name, setting, policy in [
        ("methods in the policy", {}, {"methods": ["POST", "PATCH"]}),
        ("methods in the settings", {"METHODS": ["POST", "PATCH"]}, {}),
        ("PHASED in the policy", {}, {"mode": IdempotencyMode.PHASED}),
        ("PHASED in the settings", {"MODE": IdempotencyMode.PHASED}, {}),
        ("a key of the policy", {}, {"key": from_header(KEY)}),
    ]:
        with case(name):
            settings.IDEMPOTENCY = setting
            site.add(way(Handling(answers()), policy))
            assert [site.send(method=method).status_code for method in ("PUT", "PUT", "DELETE")] == [201] * 3
            assert (rows(), records()) == (3, 0)
            assert {each.method for each in find_endpoints()} == {"POST", "PATCH"}


@pytest.mark.wide
def test_a_method_of_the_view_that_finds_the_key_is_not_asked_for_a_put(site):
    site.add(viewset(Handling(answers()), {}, get_idempotency_key=lambda self, request, policy=None: "order-7"))
    assert [site.send(key, method="PUT").status_code for key in ("one", "two")] == [201, 201]
    assert (rows(), records()) == (2, 0)
    assert {each.method for each in find_endpoints()} == {"POST", "PATCH"}


@pytest.mark.wide
@each_way
def test_the_key_of_a_put_is_observed(site, settings, heard, way):
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    site.add(way(Handling(answers()), {}))
    assert site.send(None, method="PUT", headers=OTHER).status_code == 201
    assert (heard.take(), records()) == (["observed"], 0)
