"""A form without the tag, as a browser sends it, and as a project's tests do."""

import pytest
from asgiref.sync import async_to_sync
from django import test
from django.http import HttpResponse

from django_idempotency import testing
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from tests.acceptance.scenarios.site import KEY, REPLAYED, effect, problem, records, rows

from .pages import FIRST_KEY

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.fixture
def add(site, request):
    def add(**policy):
        @idempotent_view(**{"key": from_form, "scope": lambda request: "ann", "endpoint": request.node.name, **policy})
        def order(request):
            return HttpResponse(str(effect().pk), status=201)

        site.add(order)

    return add


@pytest.mark.parametrize("client", [testing.Client, testing.APIClient, testing.AsyncClient])
def test_the_header_of_our_client_stands_in_for_the_field(add, client):
    add(required=True)
    post = async_to_sync(client().post) if client is testing.AsyncClient else client().post
    assert [post("/things/", {"name": "tea"}).status_code for _ in range(2)] == [201, 201]
    assert (rows(), records()) == (2, 2)


def test_a_field_that_the_test_sends_is_the_key(add):
    add(required=True)
    responses = [testing.Client().post("/things/", {"_idempotency_key": FIRST_KEY}) for _ in range(2)]
    assert [REPLAYED in each for each in responses] == [False, True]


def test_the_header_is_not_read_where_no_key_is_required(add):
    """A guest's test would get 403 for the key, although it has passed without."""
    add(required=False, scope=None)
    assert (testing.Client().post("/things/").status_code, records()) == (201, 0)


def test_the_header_of_any_other_client_is_not_read(add):
    add(required=True)
    assert problem(test.Client().post("/things/", headers={KEY: "a-key"})) == "missing-key"


def test_the_log_names_the_tag_that_a_customer_is_not_told_of(add, caplog):
    add(required=True)
    response = test.Client().post("/things/", headers={"Accept": "text/html", "Origin": "http://testserver"})
    assert (response.status_code, "idempotency" in response.text, "has changed" in response.text) == (400, False, False)
    assert "{% idempotency_key %}" in caplog.text
