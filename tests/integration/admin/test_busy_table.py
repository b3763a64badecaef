"""Support in a table of many chunks: what is read first, and what the pages say of the rest."""

import re
from datetime import timedelta
from html import unescape

import pytest
from django.core.management import CommandError, call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_idempotency.admin import finding_pages, key_pages
from django_idempotency.models import IdempotencyKey
from django_idempotency.retention import chunks
from django_idempotency.storage import store_for
from django_idempotency.support import display, finding, repeats
from tests.support.databases.busy_day import DAY, BusyDay
from tests.support.databases.records import rows_read

from .search_helpers import LIST, answered, find, page_of, text

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

ROWS = 6000
MINUTE = timedelta(minutes=1) / DAY


@pytest.fixture
def day(db, monkeypatch):
    """A chunk has the records of about a quarter of an hour."""
    if not store_for("default").partitioned:
        pytest.skip("needs partitions")
    monkeypatch.setattr(chunks, "_BLOCKS", 5)
    monkeypatch.setattr(key_pages, "_SEARCH_FURTHER_FOR", 0)
    for pages in (key_pages, finding_pages):
        monkeypatch.setattr(pages, "PATIENCE", 600)
    with connection.cursor() as cursor:
        cursor.execute("TRUNCATE idempotency_key")  # This test chooses where the rows are.
    return BusyDay(ROWS)


def pay(user, when, *, stored_at=None):
    sealed_at = stored_at or when
    expires_at = sealed_at + timedelta(days=1)
    return answered(user, key=when.isoformat(), claimed_at=when, sealed_at=sealed_at, expires_at=expires_at)


def pay_during(day, user, *shares):
    payments = [pay(user, day.fill_until(share)) for share in shares]
    day.fill_until(1)
    return payments


@pytest.fixture
def allow_reads(monkeypatch):
    """Let the time run out after so many statements."""

    def allow(number):
        left = iter(range(number))
        for module in (finding, repeats):
            monkeypatch.setattr(module, "read_in_time", lambda rows, _: None if next(left, None) is None else [*rows])

    return allow


def list_keys(page):
    return [row["url"] for row in page.context["found"]]


def test_the_page_of_a_key_finds_both_neighbours_and_reads_a_fraction_of_the_table(day, support, alice):
    earlier, key, later, _distant = pay_during(day, alice, 0.5 - 29 * MINUTE, 0.5, 0.5 + 29 * MINUTE, 0.9)
    with CaptureQueriesContext(connection) as queries:
        page = support.get(page_of(key))
    assert [each["url"] for each in page.context["repeats"]] == [page_of(earlier), page_of(later)]
    scans = [query["sql"] for query in queries if "ctid >=" in query["sql"] and "ORDER BY" in query["sql"]]
    assert 0 < sum(map(rows_read, scans)) < ROWS / 8

    since, until = re.search(r"records of (.{19}) to (.{19})", text(page)).groups()
    assert since <= display.format_exact_time(key.claimed_at - repeats.CLOSE)
    assert display.format_exact_time(key.claimed_at + repeats.CLOSE) <= until


def test_a_twin_in_a_gap_among_older_records_is_missed_without_a_green_verdict(day, support, alice, monkeypatch):
    place = day.fill_until(0.1)
    twin = pay(alice, place + timedelta(hours=1, seconds=5))
    key = pay(alice, day.fill_until(0.1 + 60 * MINUTE))
    day.fill_until(1)
    page = support.get(page_of(key))
    assert page.context["verdict"].tone == "open"
    assert "Done once" not in text(page)
    assert "Some are stored elsewhere" in text(page)
    assert page_of(twin) in list_keys(find(support, "", "alice"))

    monkeypatch.setattr(key_pages, "_SEARCH_FURTHER_FOR", 600)
    assert page_of(twin) in support.get(page_of(key)).content.decode()


def test_the_latest_requests_of_a_customer_include_one_in_a_gap(day, support, alice, monkeypatch):
    monkeypatch.setattr(finding_pages, "MOST_RESULTS", 1)
    place = day.fill_until(0.1)
    latest = pay(alice, place + timedelta(hours=17), stored_at=place)
    pay_during(day, alice, 0.8, 0.9)
    assert list_keys(find(support, "", "alice")) == [page_of(latest)]


def test_a_key_whose_surroundings_were_not_all_read_gets_no_verdict(day, support, alice, allow_reads):
    (key,) = pay_during(day, alice, 0.3)
    allow_reads(2)
    assert "other requests are not checked" in text(support.get(page_of(key)))


def test_a_search_that_has_read_nothing_does_not_go_on(day, support, alice, allow_reads):
    pay_during(day, alice, 1)
    allow_reads(0)
    assert find(support, "", "alice").context["further"] == ""


def test_a_payment_that_a_sweeper_finished_hours_later_leads_to_the_one_sent_with_it(day, support, alice):
    other = pay(alice, day.fill_until(0.2))
    late = pay(alice, other.claimed_at - timedelta(seconds=5), stored_at=day.fill_until(0.6))
    day.fill_until(1)
    assert page_of(other) in support.get(page_of(late)).content.decode()


def test_two_payments_that_fill_gaps_among_older_records_lead_to_each_other(day, support, alice):
    place = day.fill_until(0.3)
    first, second = (pay(alice, place + timedelta(hours=1.5, seconds=seconds)) for seconds in (0, 5))
    day.fill_until(1)
    pages = [support.get(page_of(key)).content.decode() for key in (first, second)]
    assert page_of(second) in pages[0]
    assert page_of(first) in pages[1]


def test_an_equal_request_hours_away_is_left_to_show_which_reads_on(day, alice, capsys):
    first, second = pay_during(day, alice, 0.1, 0.9)
    IdempotencyKey.objects.filter(pk=second.pk).update(fingerprint=first.fingerprint)
    call_command("idempotency", "show", str(first.pk), "--time-limit", "3000")
    assert "same request" in capsys.readouterr().out


def test_the_search_by_customer_finds_the_newest_first_and_goes_on_until_it_has_all(day, support, alice, allow_reads):
    payments = pay_during(day, alice, 0.01, 0.4, 0.7, 1)
    allow_reads(1)
    page = find(support, "", "alice")
    assert list_keys(page) == [page_of(payments[-1])]
    reached = re.search(r"at about (.{19})", text(page))[1]
    assert display.format_exact_time(payments[-1].claimed_at - timedelta(minutes=30)) < reached

    found = list_keys(page)
    while further := re.search(r'href="(\?[^"]*before=[^"]*)"', page.content.decode()):
        allow_reads(20)
        page = support.get(f"{LIST}find/{unescape(further[1])}")
        found += list_keys(page)
    assert found == [page_of(each) for each in reversed(payments)]
    assert "has read all remaining records" in text(page)
    assert "no other row" not in text(page)


def test_show_finds_the_newest_first_and_says_how_far_back_it_got(day, alice, allow_reads, capsys):
    _old, new = pay_during(day, alice, 0.1, 1)
    allow_reads(2)
    with pytest.raises(CommandError, match="back to about"):
        call_command("idempotency", "show", "--customer", "alice")
    assert re.findall(r"default: (.+) sealed", capsys.readouterr().out) == [str(new.pk)]


@pytest.mark.parametrize("before", ["", "x", "nan", "inf", "-1", "1e300"])
def test_a_search_that_goes_on_from_no_time_begins_anew(support, alice, before):
    key = answered(alice)
    assert list_keys(support.get(f"{LIST}find/", {"customer": "alice", "before": before})) == [page_of(key)]
