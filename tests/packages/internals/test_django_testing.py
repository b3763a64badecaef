import pytest
from django.test import AsyncRequestFactory, RequestFactory
from django.test.utils import setup_test_environment, teardown_test_environment

from django_idempotency.internals.django.testing import (
    copy_request,
    find_capturing_connections,
    within_test_environment,
)


def test_the_test_environment_is_recognised_until_it_is_torn_down():
    assert within_test_environment()
    teardown_test_environment()
    try:
        assert not within_test_environment()
    finally:
        setup_test_environment(debug=False)


def test_a_block_that_counts_queries_is_recognised(db, django_assert_num_queries):
    with django_assert_num_queries(0):
        assert find_capturing_connections()
    assert not find_capturing_connections()


@pytest.mark.parametrize("factory", [RequestFactory, AsyncRequestFactory])
def test_a_copied_request_has_its_own_body(factory):
    class Twice(factory):
        def request(self, **request):
            duplicate = copy_request(request)
            return super().request(**request).body, super().request(**duplicate).body

    assert Twice().post("/", "invoice", "text/plain") == (b"invoice", b"invoice")
