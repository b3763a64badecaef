"""The guide's throttle that is a quota, as it is printed there. The reports are transfers."""

from concurrent.futures import ThreadPoolExecutor
from time import time

import pytest
from django.core.cache import cache
from django.core.management import call_command
from django.db import connection
from rest_framework import serializers

from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import assert_replays, effect, rows
from tests.support.repository.recipes import run_recipe

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

DAY = 24 * 60 * 60


@pytest.fixture
def meanwhile():
    """What the next reports do while they are made, one function for each."""
    return []


@pytest.fixture
def guide(settings, meanwhile):
    class ReportSerializer(serializers.Serializer):
        amount = serializers.CharField(write_only=True)
        id = serializers.CharField(read_only=True)

        def create(self, validated_data):
            if meanwhile:
                meanwhile.pop()()
            return effect()

    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "LOCATION": "quota"}}
    cache.clear()
    return run_recipe("outcomes.md", "class ReportQuota", Report=Transfer, ReportSerializer=ReportSerializer)


@pytest.fixture
def reports(site, guide):
    site.add(guide.ReportViewSet.as_view({"post": "create"}))
    return site


@pytest.fixture
def database_cache(committed, guide, settings):
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "quota"}}
    call_command("createcachetable")
    yield
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE quota")


def send_slowly(site, meanwhile):
    """Return the response to a request, and the statuses of two retries that arrive while it runs."""
    statuses = []

    def retry():
        try:
            statuses.append(site.send().status_code)
        finally:
            connection.close()

    def retry_twice():
        with ThreadPoolExecutor(1) as thread:
            thread.submit(retry).result()
            thread.submit(retry).result()

    if connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    meanwhile.append(retry_twice)
    return site.send(), statuses


def fail():
    raise RuntimeError("The report cannot be made.")


@pytest.mark.full  # Each retry waits for the first request before it gets 409.
def test_retries_use_up_a_quota_in_throttle_classes(site, guide, meanwhile):
    class Reports(guide.ReportViewSet):
        throttle_classes = (guide.ReportQuota,)

        def perform_create(self, serializer):
            serializer.save()

    site.add(Reports.as_view({"post": "create"}))
    first, retries = send_slowly(site, meanwhile)
    last = site.send()
    assert (first.status_code, retries, last.status_code, rows()) == (201, [409, 409], 429, 1)
    assert int(last.headers["Retry-After"]) > DAY / 2


@pytest.mark.full  # Each retry waits for the first request before it gets 409.
def test_retries_of_a_running_request_do_not_use_up_a_quota_in_the_handler(reports, meanwhile):
    first, retries = send_slowly(reports, meanwhile)
    assert retries == [409, 409]
    assert_replays(reports.send(), first)
    assert [reports.send(key).status_code for key in "bcd"] == [201, 201, 429]


def test_a_response_is_replayed_after_the_quota_is_used_up(reports):
    first = reports.send("a")
    assert [reports.send(key).status_code for key in "bcd"] == [201, 201, 429]
    assert_replays(reports.send("a"), first)
    assert rows() == 3


def test_a_key_that_the_quota_has_refused_works_on_the_next_day(reports, guide):
    assert [reports.send(key).status_code for key in "abcd"] == [201, 201, 201, 429]
    guide.ReportQuota.timer = staticmethod(lambda: time() + DAY)
    assert (reports.send("d").status_code, rows()) == (201, 4)


def test_an_invalid_request_does_not_use_up_the_quota(reports):
    assert [reports.send(body={}).status_code for _ in range(3)] == [400] * 3
    assert reports.send().status_code == 201


def test_the_throttle_against_load_still_counts_retries(site, guide):
    class LoadThrottle(guide.UserRateThrottle):
        rate = "60/minute"
        timer = staticmethod(lambda: 0)

    site.add(guide.ReportViewSet.as_view({"post": "create"}, throttle_classes=[LoadThrottle]))
    assert [site.send().status_code for _ in range(61)] == [201] * 60 + [429]
    assert rows() == 1


def test_failed_attempts_use_up_a_quota_whose_cache_is_outside_the_database(reports, meanwhile):
    meanwhile += [fail] * 4
    assert [reports.send().status_code for _ in range(4)] == [500, 500, 500, 429]


@pytest.mark.usefixtures("database_cache")
def test_a_rollback_undoes_the_count_of_a_quota_in_the_database_cache(reports, meanwhile):
    meanwhile += [fail] * 4
    assert [reports.send().status_code for _ in range(4)] == [500] * 4
    assert [reports.send(key).status_code for key in "abcd"] == [201, 201, 201, 429]
