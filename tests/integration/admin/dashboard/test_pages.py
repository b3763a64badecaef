"""The dashboard of the admin: what it shows, to whom, and what it asks the database."""

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from html import unescape

import pytest
from django.contrib.admin import AdminSite
from django.contrib.auth.models import Permission, User
from django.db import connection
from django.db.models import F, Func
from django.test.utils import CaptureQueriesContext
from django.urls import path
from django.utils import timezone

from django_idempotency.admin.dashboard import data, figures as figures_of
from django_idempotency.admin.key_admin import IdempotencyKeyAdmin
from django_idempotency.core.request_outcomes import RequestOutcome
from django_idempotency.models import IdempotencyKey, OldestInFlight, OutcomeCount
from django_idempotency.monitoring import history
from django_idempotency.storage.base import NEVER
from django_idempotency.storage.retention.intervals import Interval
from django_idempotency.storage.retention.rules import Attachment, Partition, plan_actions
from tests.integration.management.helpers import command
from tests.support.databases.records import PAY, claim, count, held, reading, rows_read, scans, seal_many, stale

APP = "/admin/django_idempotency/"
LIST = f"{APP}idempotencykey/"
PAGE = f"{LIST}dashboard/"
STORE = f"{LIST}store/"

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.fixture
def viewer(client, monkeypatch):
    """Somebody who may view keys and nothing else, and waits for a busy machine."""
    monkeypatch.setattr(data, "PATIENCE", 20.0)
    user = User.objects.create_user("viewer", is_staff=True)
    user.user_permissions.add(Permission.objects.get(codename="view_idempotencykey"))
    client.force_login(user)
    return client


@pytest.fixture
def postgresql():
    if connection.vendor != "postgresql":
        pytest.skip("only PostgreSQL has partitions")


def text(response):
    """What the page says, without its tags."""
    assert response.status_code == 200
    return re.sub(r"\s+", " ", unescape(re.sub(r"<[^>]+>", " ", response.content.decode())))


def cells(rows):
    """The texts of a table, row by row."""
    return [
        [unescape(cell.replace("<wbr>", "")) for cell in re.findall(r"<t[hd](?: scope=\"row\")?>(.*?)</t[hd]>", row)]
        for row in rows.splitlines()
    ]


def charts(response, endpoint=PAY):
    (shown,) = (each for each in response.context["endpoints"] if each["name"] == endpoint)
    return {each["id"].partition("-")[0]: each for each in shown["charts"]}


class TestWho:
    def test_the_list_and_the_index_of_the_app_lead_whoever_may_view_keys_to_it(self, viewer):
        assert viewer.get(PAGE).status_code == 200
        for page in (LIST, APP):
            assert f'href="{PAGE}"' in viewer.get(page).content.decode()

    def test_nobody_else(self, client):
        assert client.get(PAGE).status_code == 302
        client.force_login(User.objects.create_user("staff", is_staff=True))
        assert client.get(PAGE).status_code == 403
        assert PAGE not in client.get("/admin/").content.decode()


def test_where_nothing_is_wrong_it_says_so(viewer):
    claim()
    count(RequestOutcome.SWEEP, 1, endpoint="default", ago=timedelta(0))
    page = viewer.get(PAGE)
    assert "Nothing needs you" in text(page)
    assert "search the keys by customer" in text(viewer.get(page.context["search_url"]))
    assert "This page has no requests for this time. It leaves out" in text(page)
    assert page.context["databases"] == [], "one is no choice"


def test_beside_a_recent_sweep_nothing_is_said_of_a_trend_that_is_not_known(viewer):
    held()
    count(RequestOutcome.SWEEP, 1, endpoint="default", ago=timedelta(0))
    page = viewer.get(PAGE)
    assert page.context["headlines"]
    assert b'id="trend"' not in page.content


def test_what_an_operator_has_to_do_is_no_alarm_about_a_request(viewer):
    page = viewer.get(PAGE)
    assert "An operator should look at this" in text(page)
    assert "No sweep is known" in text(page)
    assert "No sweep is known" in text(viewer.get(STORE))


class TestClaims:
    def test_each_is_counted_once_and_what_needs_a_decision_comes_first(self, viewer):
        claim()
        stale()
        held()
        newer, older = held(sweep_after=NEVER), held(sweep_after=NEVER, age=timedelta(hours=9))
        page = viewer.get(PAGE)
        assert "2 requests need a decision The oldest has waited for 9 h. 9 h Pay user 5 Nobody knows Decide" in text(
            page
        )
        assert [url for *_, url in page.context["undecided"]] == [f"{LIST}{each.pk}/change/" for each in (older, newer)]
        assert "Resolving themselves: 1 outcome unknown , 1 worker gone Running: 1 " in text(page)
        for state in ("needs_review", "held", "stale"):
            listed = viewer.get(LIST, {"state": state}).context["cl"].result_count
            assert listed == (2 if state == "needs_review" else 1), state

    def test_one_whose_lease_has_just_expired_is_stale_neither_here_nor_in_status(self, viewer, settings):
        settings.IDEMPOTENCY = {"STALE_AFTER": timedelta(minutes=10)}
        stale()
        claim(lease_expires_at=timezone.now() - timedelta(minutes=1))
        assert "Resolving themselves: 1 worker gone Running: 1 " in text(viewer.get(PAGE))
        printed, _ = command("status")
        assert " stale 1 " in " ".join(printed.split())

    @pytest.mark.full
    def test_the_oldest_are_listed_and_a_link_leads_to_all(self, viewer):
        for hours in range(11):
            held(sweep_after=NEVER, age=timedelta(hours=hours))
        page = viewer.get(PAGE)
        assert "11 requests need a decision" in text(page)
        assert len(page.context["undecided"]) == 10
        assert viewer.get(page.context["undecided_url"]).context["cl"].result_count == 11

    def test_no_key_principal_or_body_is_on_it(self, viewer):
        claim()
        if connection.vendor == "postgresql":
            seal_many(3)
        page = viewer.get(PAGE).content.decode()
        assert not any(secret in page for secret in ("the-clients-key", "auth.user:5", "key-1", "auth.user:1"))


class TestSigns:
    @pytest.mark.full
    def test_records_are_looked_at_when_somebody_asks(self, viewer):
        now = timezone.now()
        for seconds in range(6):
            claim(
                state="sealed", lease_expires_at=None, claimed_at=now - timedelta(seconds=seconds), sealed_at=now,
                expires_at=now + timedelta(hours=20), response_status=201, response_headers=[], response_body=b"{}",
                fingerprint=bytes(32),
            )  # fmt: skip
        page = viewer.get(PAGE)
        assert page.context["signs"] is None
        page = viewer.get(page.context["search_url"])
        (sign,) = page.context["signs"]
        assert (sign.endpoint, sign.repeats, sign.records) == (PAY, 5, 6)
        assert sign.advice in text(page)


class TestHistory:
    def test_the_four_numbers_of_a_endpoint(self, viewer):
        count(RequestOutcome.NEW, 150)
        count(RequestOutcome.REPLAYED, 40)
        count(RequestOutcome.CONFLICT, 7)
        count(RequestOutcome.MISMATCH, 3)
        count(RequestOutcome.MISSING_KEY, 50)
        count(RequestOutcome.SWEPT_FINISHED, 50)
        reading(95)
        claim(age=timedelta(minutes=5))
        page = viewer.get(PAGE)
        shown = charts(page)
        assert {name: each["headline"] for name, each in shown.items()} == {
            "replays": "20.0 %", "409": "7", "422": "3", "oldest": "5 min",
        }  # fmt: skip
        assert all(each["path"].count("M") == 1 for each in shown.values())
        assert shown["oldest"]["top"] == "100 s"
        said = text(page)
        assert "200 requests with a key" in said
        assert "At most 95 s (" in said

    @pytest.mark.full
    def test_the_table_behind_the_pictures_says_the_same(self, viewer):
        count(RequestOutcome.NEW, 3)
        count(RequestOutcome.REPLAYED, 1)
        count(RequestOutcome.NEW, 2, ago=timedelta(hours=5))
        (endpoint,) = viewer.get(PAGE).context["endpoints"]
        assert [row[1:] for row in cells(endpoint["rows"])] == [
            ["2", "0", "0.0 %", "0", "0", "-"],
            ["4", "1", "25.0 %", "0", "0", "-"],
        ]

    @pytest.mark.full
    def test_a_range_shows_what_lies_in_it(self, viewer):
        for days, much in ((0.02, 1), (0.5, 10), (5, 100), (12, 1000)):
            count(RequestOutcome.NEW, much, ago=timedelta(days=days))
        count(RequestOutcome.NEW, 9, ago=timedelta(days=15))
        for shown, n in {"1h": "1", "24h": "11", "7d": "111", "14d": "1,111", "nonsense": "11"}.items():
            page = viewer.get(PAGE, {"range": shown})
            assert [each["requests"] for each in page.context["endpoints"]] == [n], shown
            assert page.content.decode().count('aria-current="true"') == 1

    @pytest.mark.full
    def test_the_busiest_endpoints_and_any_one_that_is_asked_for(self, viewer):
        for number in range(12):
            count(RequestOutcome.NEW, 100 + number, endpoint=f"shop.views.View{number}:POST")
        page = viewer.get(PAGE)
        assert [each["name"] for each in page.context["endpoints"]] == [
            f"shop.views.View{n}:POST" for n in range(11, 3, -1)
        ]
        assert "4 more endpoints" in text(page)
        asked = viewer.get(PAGE, {"endpoint": "shop.views.View2:POST", "range": "1h"})
        assert [each["name"] for each in asked.context["endpoints"]] == ["shop.views.View2:POST"]
        assert all("endpoint=shop.views.View2%3APOST" in url for _title, url, _chosen in asked.context["ranges"])
        assert "<option selected>shop.views.View2:POST</option>" in asked.content.decode()

    def test_what_a_endpoint_is_called_is_text(self, viewer):
        count(RequestOutcome.NEW, 1, endpoint="<script>alert(1)</script>")
        claim(endpoint="<script>alert(2)</script>")
        page = viewer.get(PAGE).content.decode()
        assert "<script>alert" not in page
        assert "&lt;script&gt;alert(1)" in page


class TestReadings:
    def test_a_sweeper_notes_the_oldest_of_each_endpoint_once_a_minute(self):
        claim(age=timedelta(minutes=5))
        stale(age=timedelta(hours=2))
        claim(endpoint="shop.views.refund:POST", age=timedelta(seconds=7))
        reading(5, ago=timedelta(days=15))
        history.record_oldest("default")
        claim(age=timedelta(days=1))
        history.record_oldest("default")
        history.delete_old("default")
        noted = {each.endpoint: each.seconds for each in OldestInFlight.objects.order_by("minute")[:2]}
        assert OldestInFlight.objects.filter(seconds=5).count() == 0, "old ones go"
        assert noted == {PAY: pytest.approx(7200, abs=5), "shop.views.refund:POST": pytest.approx(7, abs=5)}

    @pytest.mark.full
    @pytest.mark.parametrize(("hours", "left"), [(1.5, [1, 20, 300]), (48, [321])])
    def test_what_is_over_is_kept_in_longer_pieces_and_nothing_is_lost(self, viewer, postgresql, hours, left):
        now = timezone.now()
        hour = now.replace(minute=0, second=0, microsecond=0) - timedelta(hours=hours // 1)
        for minute, n in ((0, 1), (7, 20), (59, 300)):
            count(RequestOutcome.NEW, n, ago=now - hour - timedelta(minutes=minute))
            reading(n, ago=now - hour - timedelta(minutes=minute))
        count(RequestOutcome.NEW, 4000, ago=timedelta(0))

        def shown():
            pages = [viewer.get(PAGE, {"range": each}) for each in ("1h", "24h", "7d", "14d")]
            # Not the pictures, which move on with each minute.
            return [
                (each["name"], each["requests"], each["rows"]) for page in pages for each in page.context["endpoints"]
            ]

        before = shown()
        for _ in range(2):
            history.coarsen("default")
        *old, new = OutcomeCount.objects.order_by("minute").values_list("n", flat=True)
        assert (old, new) == (left, 4000)
        longest = list(OldestInFlight.objects.order_by("minute").values_list("seconds", flat=True))
        assert longest == {3: [1, 20, 300], 1: [300]}[len(left)]
        assert OldestInFlight.objects.earliest("minute").minute == hour
        assert shown() == before


@pytest.mark.full
class TestStorage:
    def test_partitions_say_when_they_go(self, viewer, postgresql):
        seal_many(700)
        page = viewer.get(STORE)
        bar = page.context["partitions"]
        rows = cells(bar["rows"])
        filled = [each["kind"] for each in bar["segments"] if each["fill"]]
        assert len(bar["segments"]) == len(rows) >= 10
        assert filled
        assert bar["now"] is not None
        assert sum(int(row[4].removeprefix("about ")) for row in rows if row[4].startswith("about")) == 700
        assert all(row[5].startswith("dropped after ") for row in rows)

    def test_what_names_a_part_of_the_page_is_there_once(self, viewer, postgresql):
        html = viewer.get(STORE).content.decode()
        ids = re.findall(r' id="([^"]+)"', html)
        assert len(ids) == len(set(ids))
        named = {each for names in re.findall(r' aria-labelledby="([^"]+)"', html) for each in names.split()}
        assert {"partitions", "partitions-description", "partitions-rows"} <= named <= set(ids)

    def test_a_endpoint_has_its_part_of_the_bytes(self, viewer, postgresql):
        endpoints = (PAY, PAY, PAY, "shop.views.export:POST")
        seal_many(400, endpoints=endpoints, body=1)
        sizes = [size for _endpoint, size in data.sample_storage("default")]
        assert max(sizes) - min(sizes) <= 10
        rows = cells(viewer.get(STORE).context["shares"])
        assert [(row[0], row[1]) for row in rows] == [(PAY, "75.0 %"), ("shop.views.export:POST", "25.0 %")]
        assert "Estimated from 400 sealed records" in text(viewer.get(STORE))

    def test_on_any_database_a_sample_is_taken(self, viewer):
        now = timezone.now()
        for number in range(3):
            claim(
                state="sealed", lease_expires_at=None, sealed_at=now, expires_at=now + timedelta(hours=20),
                response_status=201, response_headers=[], response_body=b"\x00\xffx" * 1000,
                endpoint=PAY if number else "shop.views.export:POST",
            )  # fmt: skip
        rows = cells(viewer.get(STORE).context["shares"])
        assert [(row[0], row[1]) for row in rows] == [(PAY, "66.7 %"), ("shop.views.export:POST", "33.3 %")]
        if connection.vendor != "postgresql":
            assert [row[4] for row in rows] == ["3.0\xa0KB", "3.0\xa0KB"]

    def test_a_sample_that_takes_too_long_is_given_up(self, viewer, postgresql, monkeypatch):
        seal_many(10)
        with connection.cursor() as cursor:
            cursor.execute("SET LOCAL statement_timeout = '77s'")
        assert "Estimated from 10 sealed records" in text(viewer.get(STORE))
        monkeypatch.setattr(data, "PATIENCE", 0.05)
        monkeypatch.setattr(data, "_stored_bytes", lambda: Func(F("key"), template="length(pg_sleep(1)::text)"))
        assert "the sample of sealed records took too long" in text(viewer.get(STORE))
        with connection.cursor() as cursor:
            cursor.execute("SHOW statement_timeout")
            assert cursor.fetchone() == ("77s",), "as it was, after both"


class TestPartitions:
    """What is said of each follows from what a pruner would do."""

    NOW = datetime(2026, 12, 1, 12, tzinfo=UTC)

    def said(self, **changes):
        today = Interval(self.NOW - timedelta(hours=12), self.NOW + timedelta(hours=12))
        partition = replace(
            Partition("public.partition", Attachment.ATTACHED, today, ours=True, rows=7, size=2048), **changes
        )
        return figures_of.draw_partitions(plan_actions([partition], self.NOW), self.NOW)

    def test_what_becomes_of_it(self):
        day = timedelta(days=1)
        for changes, fate in (
            ({}, "dropped after Dec. 2, 2026, 1 a.m."),
            ({"interval": Interval(self.NOW - 2 * day, self.NOW - day)}, "dropped by the next pruning"),
            ({"interval": Interval(self.NOW - 2 * day, self.NOW)}, "dropped after Dec. 1, 2026, 1 p.m."),
            ({"ours": False}, "stays: it was not made by this app"),
            ({"interval": None}, "needs review: it is a DEFAULT partition, and no other can be dropped beside it"),
            ({"attachment": Attachment.DETACHED}, "stays: it was detached by hand"),
            ({"attachment": Attachment.PENDING}, "its detachment was interrupted; the next pruning ends it"),
            (
                {"attachment": Attachment.PENDING, "ours": False},
                "needs review: its detachment was interrupted, and blocks that of all others",
            ),
        ):
            bar = self.said(**changes)
            (row,) = cells(bar["rows"])
            assert row[3:] == ["2.0\xa0KB", "about 7", fate]
            if changes.get("interval", self.NOW) is None:
                assert (row[1:3], bar["segments"], bar["now"]) == (["-", "-"], [], None), "a row, and no picture"

    def test_past_present_and_future_look_different(self):
        for days, kind in ((-1, "expired"), (0, "current"), (1, "ahead")):
            lower = self.NOW - timedelta(hours=12) + timedelta(days=days)
            (segment,) = self.said(interval=Interval(lower, lower + timedelta(days=1)))["segments"]
            assert segment["kind"] == kind
            assert segment["fill"]


class TestDatabases:
    def test_every_link_stays_in_the_database_that_is_shown(self, viewer, two_aliases):
        count(RequestOutcome.NEW, 1)
        held()
        page = viewer.get(PAGE, {"db": "other"})
        html = page.content.decode()
        assert f'href="{LIST}?state=held&amp;db=other"' in html
        assert f'href="{STORE}?db=other"' in html
        assert '<input type="hidden" name="db" value="other">' in html
        assert f"{PAGE}?db=other" in viewer.get(LIST, {"db": "other"}).content.decode()
        assert [(alias, chosen) for alias, _url, chosen in page.context["databases"]] == [
            ("default", False), ("other", True),
        ]  # fmt: skip


MANY = 200_000


class TestCost:
    @pytest.mark.full
    def test_it_asks_a_fixed_number_of_questions_and_reads_no_partition_whole(self, viewer, postgresql):
        seal_many(MANY, endpoints=tuple(f"shop.views.View{number}:POST" for number in range(20)))
        for number in range(20):
            claim(endpoint=f"shop.views.View{number}:POST")
            count(RequestOutcome.NEW, 5, endpoint=f"shop.views.View{number}:POST")
        with CaptureQueriesContext(connection) as queries:
            assert viewer.get(PAGE).status_code == viewer.get(STORE).status_code == 200
        ours = [query["sql"] for query in queries if "idempotency_" in query["sql"] and "auth_" not in query["sql"]]
        assert len(ours) <= 50, "however many endpoints there are"
        asked = [sql for sql in ours if '"idempotency_key"' in sql]
        assert len(asked) >= 2
        for sql in asked:
            assert rows_read(sql) <= 3 * data.SAMPLE, sql
            for node in scans(sql):
                partition = node["Relation Name"]
                assert (
                    partition == "idempotency_key_in_flight"
                    or node["Node Type"] != "Seq Scan"
                    or not node["Actual Rows"]
                )

    @pytest.mark.full
    def test_no_body_is_read(self, viewer):
        claim()
        with CaptureQueriesContext(connection) as queries:
            viewer.get(PAGE)
        reading_bodies = [
            query["sql"] for query in queries if re.search(r"(?<!size\()(?<!AS )response_body", query["sql"])
        ]
        assert all("LENGTH" in sql or "pg_column_size" in sql for sql in reading_bodies)


def test_numbers_are_said_in_the_language_of_the_reader(viewer, settings):
    settings.LANGUAGE_CODE = "de"
    count(RequestOutcome.NEW, 1)
    assert " Eine Anfrage mit Schlüssel. " in text(viewer.get(PAGE))
    count(RequestOutcome.REPLAYED, 1)
    assert " 2 Anfragen mit Schlüssel. " in text(viewer.get(PAGE))


@pytest.mark.full
def test_in_an_admin_site_of_its_own_all_links_stay_there(admin_client, settings):
    """Beside a default site that has the keys for others."""
    default, own = AdminSite(name="admin"), AdminSite(name="ops")
    for site in (own, default):
        site.register(IdempotencyKey, IdempotencyKeyAdmin)
        site.register(User)
    settings.ROOT_URLCONF = type("Urls", (), {"urlpatterns": [path("admin/", default.urls), path("ops/", own.urls)]})
    key = stale()
    pages = (
        "",
        "dashboard/",
        "dashboard/?signs=records",
        "store/",
        "find/?key=unknown",
        f"{key.pk}/change/",
        f"{key.pk}/sweep/",
        f"{key.pk}/release/",
    )
    for page in pages:
        response = admin_client.get(f"/ops/django_idempotency/idempotencykey/{page}")
        assert response.status_code == 200, page
        assert 'href="/ops/django_idempotency/' in response.content.decode()
        assert 'href="/admin/' not in response.content.decode(), page
    released = admin_client.post(f"/ops/django_idempotency/idempotencykey/{key.pk}/release/", {
        "owner_token": key.owner_token, "lease_expires_at": f"{key.lease_expires_at}", "reason": "a test",
    })  # fmt: skip
    assert released.url.startswith("/ops/")
