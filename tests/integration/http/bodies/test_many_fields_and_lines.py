"""A query with many fields, and a stream of many lines, take no more memory than their size suggests."""

import tracemalloc

import pytest
from django.core.exceptions import TooManyFieldsSent
from django.http import HttpResponse, StreamingHttpResponse
from django.test import RequestFactory

from django_idempotency.http import idempotent_view

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


def post(query="", key="k", respond=HttpResponse):
    view = idempotent_view(scope=lambda request: "shop", endpoint="order")(lambda request: respond())
    return view(RequestFactory().post("/", QUERY_STRING=query, headers={"Idempotency-Key": key}))


def fields(number):
    return "&".join(f"f{each}=" for each in range(number))


def measure_peak(run):
    assert post("a=b", key="first").status_code == 200  # It loads the modules.
    tracemalloc.start()
    try:
        run()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_a_query_with_too_many_fields_is_refused_before_it_is_parsed():
    query = fields(12_500)

    def send():
        with pytest.raises(TooManyFieldsSent):
            post(query)

    assert measure_peak(send) < 2 * len(query)


def test_the_limit_on_the_fields_of_a_query_is_that_of_django(settings):
    settings.DATA_UPLOAD_MAX_NUMBER_FIELDS = 3
    assert post(fields(3), key="a").status_code == 200
    with pytest.raises(TooManyFieldsSent):
        post(fields(4), key="b")


def test_a_query_that_has_run_under_a_higher_limit_is_replayed(settings):
    settings.DATA_UPLOAD_MAX_NUMBER_FIELDS = None
    post(fields(4))
    settings.DATA_UPLOAD_MAX_NUMBER_FIELDS = 3
    assert post(fields(4))["Idempotent-Replayed"] == "true"


def test_a_stream_of_short_lines_takes_the_memory_of_a_response_in_one_piece():
    def lines():
        return (b"%04d\n" % (number % 10_000) for number in range(50_000))

    body = b"".join(lines())
    whole = measure_peak(lambda: post(key="whole", respond=lambda: HttpResponse(memoryview(body))))
    streamed = measure_peak(lambda: post(respond=lambda: StreamingHttpResponse(lines())))
    assert streamed < 1.1 * whole
    assert post().content == body
