"""Django Ninja: other headers and methods, large bodies, and the renderer of an API."""

import pytest
from ninja import NinjaAPI
from ninja.renderers import JSONRenderer
from ninja.security import django_auth

from django_idempotency import IdempotencyMode
from django_idempotency.ninja import idempotent
from tests.acceptance.scenarios.phased_helpers import returning
from tests.acceptance.scenarios.shared_checks import assert_reads_the_other_header, assert_replays_large_json
from tests.acceptance.scenarios.site import Handling, assert_replays, rows
from tests.acceptance.scenarios.table import answers

from .ninjas import async_operation, operation, view_of

pytestmark = pytest.mark.usefixtures("own_registry", "committed")

each_way = pytest.mark.parametrize("way", [operation, async_operation])


@each_way
@pytest.mark.parametrize("required", [False, True])
def test_ninja_reads_a_key_in_another_header(site, way, required):
    assert_reads_the_other_header(site, way, required=required)


@each_way
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_ninja_honours_the_key_of_a_put_or_delete(site, way, method):
    site.add(way(Handling(answers()), {}))
    first = site.send(method=method)
    assert_replays(site.send(method=method), first)
    assert rows() == 1


@each_way
def test_ninja_replays_large_json_in_another_order(site, way):
    assert_replays_large_json(site, way)


class Envelope(JSONRenderer):
    def render(self, request, data, *, response_status):
        return super().render(request, {"data": data}, response_status=response_status)


@pytest.mark.parametrize("result", [{"id": 1}, None])
def test_ninja_renders_the_result_of_an_operation(site, result):
    api = NinjaAPI(auth=django_auth, renderer=Envelope(), urls_namespace="rendered")
    pay = returning(result)

    @api.post("/")
    @idempotent(mode=IdempotencyMode.PHASED, endpoint="charge")
    def charge(request):
        return pay(amount="1").data

    site.add(view_of(api, "charge"))
    first = site.send()
    assert (first.status_code, first.json()) == (201, {"data": result})
    assert_replays(site.send(), first)
