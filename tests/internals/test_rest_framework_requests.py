from rest_framework.request import Request

from django_idempotency.internals.rest_framework import django_request, with_method


def test_djangos_request_is_found_in_its_wrapper(rf):
    request = rf.post("/")
    assert django_request(Request(request)) is request


def test_only_the_copy_of_a_request_has_the_other_method(rf):
    request = Request(rf.put("/"))
    assert (with_method(request, "POST").method, request.method) == ("POST", "PUT")
