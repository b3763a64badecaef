"""What ``internals/httpx.py`` expects of httpx and httpx-retries."""

from io import BytesIO

import httpx
import pytest
from httpx_retries import Retry, RetryTransport

from django_idempotency.internals.httpx import can_repeat_body, find_retried_request

pytestmark = pytest.mark.wide


def test_the_request_is_found_from_an_error_inside_a_transport():
    request, found = httpx.Request("PUT", "http://127.0.0.1/"), []

    class Asking(Retry):
        def is_retryable_exception(self, exception):
            found.append(find_retried_request(exception))
            return False

    def fail(_):
        raise httpx.ReadTimeout("silence")

    with pytest.raises(httpx.ReadTimeout):
        RetryTransport(httpx.MockTransport(fail), Asking()).handle_request(request)
    assert found == [request]


def test_a_body_counts_as_repeatable_exactly_if_httpx_reads_it_again():
    for body in [{"content": [b"a"]}, {"content": iter([b"a"])}, {"files": {"a": BytesIO(b"a")}}]:
        request = httpx.Request("PUT", "http://127.0.0.1/", **body)
        assert can_repeat_body(request)
        first = b"".join(request.stream)
        assert can_repeat_body(request) == (b"".join(request.stream) == first)
