from rest_framework.request import Request

from django_idempotency.internals.rest_framework import django_request


def test_djangos_request_is_found_in_its_wrapper(rf):
    request = rf.post("/")
    assert django_request(Request(request)) is request
