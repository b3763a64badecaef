import pytest
from ninja import NinjaAPI

from django_idempotency.http.layers import layers_of
from django_idempotency.internals.ninja import operations_in

pytestmark = pytest.mark.full


def test_the_operations_of_a_url_are_found():
    api = NinjaAPI(urls_namespace="operations")
    api.post("/orders")(lambda request: None)
    api.put("/orders")(lambda request: None)
    found = [each for url in api.urls[0] for each in operations_in(layers_of(url.callback))]
    assert {each.methods[0] for each in found} == {"POST", "PUT"}
