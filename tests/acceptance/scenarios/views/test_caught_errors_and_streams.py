"""Where a key changes a view, the log says so once, and its advice makes the view answer as it does without a key."""

from contextlib import nullcontext
from itertools import chain, count, islice, repeat

import pytest
from django.contrib.auth.models import Group, Permission
from django.db import DatabaseError, IntegrityError, connection, transaction
from django.http import HttpResponse, StreamingHttpResponse
from rest_framework.decorators import api_view

from django_idempotency import IdempotencyMode
from django_idempotency.drf import idempotent
from django_idempotency.http import idempotent_view, streamed_responses
from tests.acceptance.scenarios.site import effect, rows

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

WAYS = {
    "plain": lambda view, **policy: idempotent_view(endpoint="shop.view", required=False, **policy)(view),
    "rest framework": lambda view, **policy: idempotent(endpoint="shop.view", required=False, **policy)(
        api_view(["POST"])(view)
    ),
    "leased": lambda view, **policy: WAYS["plain"](view, mode=IdempotencyMode.LEASED, **policy),
}


@pytest.fixture(params=WAYS)
def serve(request, site):
    return lambda view, **policy: site.add(WAYS[request.param](view, **policy))


def find_advice(caplog):
    return [each.message for each in caplog.records if each.levelname == "WARNING" and "shop.view" in each.message]


def create_by_orm():
    Group.objects.create(name="taken")


def create_by_sql():
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO auth_group (name) VALUES ('taken')")


@pytest.mark.parametrize("create", [create_by_orm, create_by_sql])
def test_a_query_after_a_caught_integrity_error_needs_no_advice(site, serve, caplog, create):
    def create_or_get(request):
        try:
            create()
        except IntegrityError:
            Group.objects.get(name="taken")
        return HttpResponse()

    create_by_orm()
    serve(create_or_get)
    statuses = [site.send(key).status_code for key in (None, "first", "second")]
    assert (statuses, find_advice(caplog)) == ([200, 200, 200], [])


@pytest.mark.parametrize("follows_advice", [False, True])
def test_a_query_after_a_failed_read_needs_atomic_on_postgresql(site, serve, caplog, follows_advice):
    def read_or_count(request):
        try:
            with transaction.atomic() if follows_advice else nullcontext(), connection.cursor() as cursor:
                cursor.execute("SELECT 1 FROM no_such_table")
        except DatabaseError:
            Group.objects.count()
        return HttpResponse()

    serve(read_or_count)
    statuses = [site.send(key).status_code for key in (None, "first", "second")]
    if follows_advice or connection.vendor != "postgresql":
        assert (statuses, find_advice(caplog)) == ([200, 200, 200], [])
    else:
        (advice,) = find_advice(caplog)
        assert statuses == [200, 500, 500]
        assert "transaction.atomic()" in advice


@pytest.mark.parametrize("follows_advice", [False, True])
def test_a_foreign_key_to_a_missing_row_needs_check_constraints(site, serve, caplog, follows_advice):
    def refer_to_nothing(request):
        try:
            with transaction.atomic():
                Permission.objects.create(content_type_id=987_654, codename="nothing")
                if follows_advice:
                    connection.check_constraints()
        except IntegrityError:
            return HttpResponse(status=422)
        return HttpResponse(status=201)

    serve(refer_to_nothing)
    statuses = [site.send(key).status_code for key in (None, "first", "second")]
    if follows_advice or not connection.features.can_defer_constraint_checks:
        assert (statuses, find_advice(caplog)) == ([422, 422, 422], [])
    else:
        (advice,) = find_advice(caplog)
        assert statuses == [422, 500, 500]
        assert "check_constraints()" in advice


def stream_words(said, content_type="text/event-stream", fails=False):
    def speak():
        for word in ("one", "two", "three"):
            said.append(word)
            yield word
        if fails:
            raise ConnectionError

    def chat(request):
        effect()
        return StreamingHttpResponse(speak(), content_type=content_type)

    return chat


def test_an_event_stream_is_held_back_and_the_log_says_so_once(site, serve, caplog):
    said = []
    serve(stream_words(said))
    site.send("first")
    assert said == ["one", "two", "three"]
    site.send("second")
    (advice,) = find_advice(caplog)
    assert "max_response_bytes=0" in advice


@pytest.mark.parametrize(("seconds", "warnings"), [(0, 0), (3, 1)])
def test_another_stream_is_warned_of_only_if_it_is_slow(site, serve, caplog, monkeypatch, seconds, warnings):
    clock = count(step=seconds)
    monkeypatch.setattr(streamed_responses, "monotonic", lambda: next(clock))
    serve(stream_words([], "application/x-ndjson"))
    site.send()
    assert len(find_advice(caplog)) == warnings


def test_a_stream_that_fails_rolls_the_view_back_and_the_log_says_so(site, serve, caplog):
    serve(stream_words([], fails=True))
    assert (site.send().status_code, rows()) == (500, 0)
    (advice,) = find_advice(caplog)
    assert "rolled back" in advice


@pytest.mark.parametrize("fails", [False, True])
def test_with_the_advice_a_stream_is_sent_as_it_comes_and_the_view_runs_once(site, serve, caplog, fails):
    said = []
    serve(stream_words(said, fails=fails), max_response_bytes=0)
    response = site.send()
    assert (response.status_code, next(response.streaming_content), said) == (200, b"one", ["one"])
    assert (site.send().status_code, rows(), find_advice(caplog)) == (410, 1, [])


def stream_groups(read):
    Group.objects.bulk_create(Group(name=name) for name in ("ab", "cd", "ef", "gh"))

    def export(request):
        return StreamingHttpResponse(read(Group.objects.order_by("name").values_list("name", flat=True)))

    return export


def by_cursor(names):
    return names.iterator(chunk_size=1)


def peek_at_cursor(names):
    rows = by_cursor(names)
    return chain([next(rows)], rows)


@pytest.mark.parametrize("read", [iter, by_cursor, peek_at_cursor])
@pytest.mark.parametrize("limit", [0, 3, 9])
def test_a_stream_of_rows_is_whole(site, serve, caplog, read, limit):
    serve(stream_groups(read), max_response_bytes=limit)
    assert b"".join(site.send().streaming_content) == b"abcdefgh"
    assert find_advice(caplog) == []


def test_three_megabytes_from_an_iterator_are_whole_under_the_default_limit(site, serve):
    Group.objects.bulk_create(Group(name=f"{number:0149}\n") for number in range(20_000))
    serve(lambda request: StreamingHttpResponse(Group.objects.values_list("name", flat=True).iterator()))
    assert b"".join(site.send().streaming_content).count(b"\n") == 20_000


@pytest.mark.parametrize("chosen", ["atomic", "leased", "at_most_once"])
def test_a_long_stream_from_a_generator_in_a_block_is_whole(site, chosen):
    @transaction.atomic
    def lines():
        yield from repeat("." * 1024, 1500)
        Group.objects.create(name="exported")

    site.add(WAYS["plain"](lambda request: StreamingHttpResponse(chain(lines(), "end")), mode=chosen))
    response = site.send()
    assert not connection.in_atomic_block
    assert (response.getvalue(), Group.objects.count()) == (b"." * 1024 * 1500 + b"end", 1)
    assert site.send().status_code == 410


def test_an_endless_stream_that_begins_with_rows_goes_on(site, serve):
    serve(stream_groups(lambda names: chain(by_cursor(names), repeat("."))), max_response_bytes=3)
    assert b"".join(islice(site.send().streaming_content, 7)) == b"abcdefgh..."
