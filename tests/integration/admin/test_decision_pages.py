"""What a person does about a stale key in the admin: who may, what it changes, and what it must not undo."""

import json
import re
import threading
from datetime import timedelta
from functools import partial
from html import unescape
from unittest.mock import Mock

import pytest
from django.contrib.admin import ModelAdmin, site
from django.contrib.admin.models import LogEntry
from django.db import OperationalError, connection, connections, transaction
from django.test import Client
from django.urls import path, reverse
from django.utils import timezone

from django_idempotency.core.states import ClaimVersion, IdempotencyMode, RecordedResponse, Sealing
from django_idempotency.models import IdempotencyKey
from django_idempotency.recovery import decisions
from django_idempotency.storage.contents import write_progress
from tests.support.databases.keys import CREATED, Keys, new_claim
from tests.support.databases.records import stored_response
from tests.support.payments.outside import held, lapse, takes_keys, takes_no_keys
from tests.support.payments.workshops import run_once
from tests.support.sites.opting_out import opt_out_by_wrapper
from tests.support.timing.waiting import until_waiting

from .action_helpers import PERMISSIONS, SLUGS, decide, decision, now, page_of, staff, told


@pytest.fixture
def person(db):
    """Somebody who may do everything."""
    return staff(*PERMISSIONS)


def idle(**changes):
    """A claim under which nothing has begun, stale for an hour."""
    claim = Keys("default").own(new_claim(**changes))
    return lapse(IdempotencyKey.objects.get(pk=claim.id))


def history():
    return [(entry.object_id, entry.change_message, entry.user.username) for entry in LogEntry.objects.order_by("pk")]


def offered(client, key):
    page = client.get(page_of(key)).content.decode()
    return [slug for slug in SLUGS if page_of(key, slug) in page]


@pytest.mark.django_db
class TestWho:
    @pytest.mark.full
    @pytest.mark.parametrize(
        ("permissions", "may_with_idle", "may_with_begun"),
        [
            (("view", "change"), ["sweep", "release"], ["sweep"]),
            (("view", "release", "resolve"), ["release", "resolve"], ["release", "resolve"]),
            (("release", "resolve"), [], []),
        ],
        ids=" ".join,
    )
    def test_each_decision_has_its_permission(self, outside, permissions, may_with_idle, may_with_begun):
        client = staff(*permissions)
        for key, may in [(idle(), may_with_idle), (held(), may_with_begun)]:
            assert offered(client, key) == may
            if "view" in permissions:
                missing = client.get(page_of(key)).content.decode().count("Your account may not do this")
                assert missing == len(SLUGS) - len(may) + 2 * bool(key.steps and "resolve" not in may), (
                    "a button that is missing says why"
                )
            for slug in SLUGS:
                assert client.get(page_of(key, slug)).status_code == (200 if slug in may else 403), slug
                if slug not in may:
                    assert decide(client, key, slug).status_code == 403
                    assert now(key).state == "in_flight"
        assert history() == []

    def test_who_may_only_look_is_told_whom_to_ask(self, outside):
        page = staff("view").get(page_of(held())).content.decode()
        assert "to whoever is on call" in page
        assert "_idempotencykey." not in page, "names of permissions help nobody who has none"

    def test_nobody_else_comes_near(self, client):
        key = idle()
        for slug in SLUGS:
            assert decide(client, key, slug)["Location"].startswith("/admin/login/")

    def test_another_site_cannot_decide_for_somebody(self, person):
        key = idle()
        careful = Client(enforce_csrf_checks=True)
        careful.cookies = person.cookies
        assert {decide(careful, key, slug).status_code for slug in SLUGS} == {403}
        assert now(key) is not None


@pytest.mark.wide
@pytest.mark.django_db
class TestWhatIsShown:
    def test_a_decision_shows_only_the_beginning_of_a_caller_that_may_be_a_credential(self, person):
        key = idle(scope="session:a1b2c3d4e5f6a1b2c3d4e5f6 shop.views.pay:POST")
        page = person.get(page_of(key, "release")).content.decode()
        assert "session:a1b2c3d4…" in page
        assert "a1b2c3d4e5f6" not in page

    def test_how_far_it_came_what_went_out_and_why_it_is_held(self, person, outside):
        key = held(number=471147114711)
        (derived,) = outside.sent
        page = person.get(page_of(key)).content.decode()
        assert f"send: no answer, sent 1 time, first on {timezone.localtime():%b}" in page
        assert f"under the key {derived}" in page
        assert "the call &#x27;send&#x27; ended in TimeoutError" in page
        assert "tests.takes_keys" in page
        assert "471147114711" not in page

    @pytest.mark.full
    def test_what_the_sweeper_tried(self, person, outside):
        key = held()
        outside.is_silent()
        decisions.sweep_by_person("default", seen(key), lambda: None)
        page = person.get(page_of(key)).content.decode()
        assert re.search(r'field-sweeps.*?<div class="readonly">1</div>', page, re.DOTALL)
        assert "sent 2 times" in page

    def test_a_key_that_needs_review_says_so(self, outside):
        client, key = staff("view"), held(takes_no_keys)
        decisions.sweep_by_person("default", seen(key), lambda: None)
        assert "none: the key needs review" in client.get(page_of(key)).content.decode()
        other = held()
        listed = reverse("admin:django_idempotency_idempotencykey_changelist")
        for query, expected in [("held", {other.pk}), ("needs_review", {key.pk})]:
            found = client.get(listed, {"state": query}).context["cl"].result_list
            assert {row.pk for row in found} == expected
        page = client.get(listed).content.decode()
        assert "needs a decision" in page
        assert ">outcome unknown<" in page

    @pytest.mark.full
    def test_a_key_that_needs_review_is_listed_in_a_project_without_time_zones(self, outside, settings):
        client, key = staff("view"), held(takes_no_keys)
        decisions.sweep_by_person("default", seen(key), lambda: None)
        settings.USE_TZ, settings.TIME_ZONE = False, "Pacific/Honolulu"
        assert "none: the key needs review" in client.get(page_of(key)).content.decode()
        listed = client.get(reverse("admin:django_idempotency_idempotencykey_changelist"), {"state": "needs_review"})
        assert [row.pk for row in listed.context["cl"].result_list] == [key.pk]

    @pytest.mark.full
    def test_steps_of_every_kind_and_of_another_release(self, person, outside):
        key = held()
        IdempotencyKey.objects.filter(pk=key.pk).update(
            steps=[
                {"name": "reserve", "kind": "phase", "done": True},
                {"name": "ask", "kind": "call", "done": True, "declined": True, "sends": 2},
                {"name": "tell", "kind": "call", "done": True},
                {"what": "<b>this</b>"},
            ]
        )
        page = person.get(page_of(key)).content.decode()
        assert "reserve: done<br>ask: declined, sent 2 times<br>tell: answered" in page
        assert "<b>this" not in page

    @pytest.mark.full
    def test_the_page_of_a_decision_shows_what_it_is_about(self, person, outside):
        key = held()
        for slug in SLUGS:
            page = person.get(page_of(key, slug)).content.decode()
            assert str(key.owner_token) in page
            assert outside.sent[0] in page
            assert "Reason" in page
            assert ("may be charged twice" in page) is (slug == "release"), "no other decision can do that"
        page = person.get(page_of(idle(), "release")).content.decode()
        assert "may be charged twice" in page, "a LEASED view may have called a bank"

    def test_what_the_page_holds_is_what_it_sends(self, person):
        """The hidden fields, to the microsecond."""
        key = idle()
        page = person.get(page_of(key, "release")).content.decode()
        hidden = dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', page))
        sent = {name: unescape(value) for name, value in hidden.items() if name != "csrfmiddlewaretoken"}
        assert set(sent) == {"owner_token", "lease_expires_at"}
        person.post(page_of(key, "release"), sent | {"reason": "because"})
        assert now(key) is None


@pytest.mark.django_db
class TestSweep:
    def test_it_ends_what_can_end(self, person, outside):
        key = held()
        response = decide(person, key, "sweep")
        assert response["Location"] == page_of(key)
        assert "The operation is finished" in told(response)
        assert now(key).state == "sealed"
        assert history() == [(str(key.pk), "Checked again. Looked it up: order 7.", "staff")]

    @pytest.mark.full
    def test_a_key_that_needs_review_is_swept_again(self, person, outside):
        key = held(takes_no_keys)
        for _ in range(2):
            assert "It needs a decision" in told(decide(person, key, "sweep"))
            key = lapse(key)
        assert len(outside.sent) == 1
        assert len(history()) == 2


@pytest.mark.django_db
class TestRelease:
    def test_a_key_under_which_nothing_happened_is_free(self):
        client, key = staff("view", "change"), idle()
        response = decide(client, key, "release")
        assert "A retry can run it again" in told(response)
        assert now(key) is None
        assert history() == [(str(key.pk), "Let a retry run it again. Looked it up: order 7.", "staff")]
        # Its own page would say that it does not exist, and that it may have been deleted.
        assert response["Location"] == reverse("admin:django_idempotency_idempotencykey_changelist")

    def test_of_an_operation_that_has_begun_the_next_run_sends_the_same_keys(self, person, outside):
        key = held(number=1)
        decide(person, key, "release")
        assert now(key) is None
        run_once(takes_keys, scope="tests", key=key.key, parameters={"number": 1})
        assert len(outside.sent) == 2
        assert len(set(outside.sent)) == 1

    @pytest.mark.full
    def test_an_atomic_claim_that_can_be_seen_may_have_had_its_effect(self):
        key = idle(mode=IdempotencyMode.ATOMIC)
        assert decide(staff("view", "change"), key, "release").status_code == 403
        decide(staff("view", "release", username="other"), key, "release")
        assert now(key) is None

    @pytest.mark.full
    def test_a_reason_is_needed(self, person):
        key = idle()
        for slug in SLUGS:
            response = decide(person, key, slug, reason=" ")
            assert "This field is required" in response.content.decode()
        assert now(key).owner_token == key.owner_token


@pytest.mark.django_db
class TestResolve:
    def test_every_retry_receives_the_response(self, person, outside):
        key = held(takes_no_keys, number=1)
        assert "The answer is recorded" in told(decide(person, key, "resolve"))
        answer = run_once(takes_no_keys, scope="tests", key=key.key, parameters={"number": 1})
        assert (answer.status, answer.data, answer.replayed) == (402, {"declined": True}, True)
        assert len(outside.sent) == 1
        [(pk, entry, who)] = history()
        assert (pk, who) == (str(key.pk), "staff")
        assert re.fullmatch(r"Recorded the answer 402\. Looked it up: order 7\. \[checksum \w{8}\]", entry)
        row = now(key)
        assert (row.parameters, row.steps, row.held_reason) == (None, None, None)

    @pytest.mark.full
    def test_a_claim_without_an_operation_can_be_resolved_too(self, person):
        key = idle(mode=IdempotencyMode.ATOMIC)
        decide(person, key, "resolve", status=201, body='{"id": 7}')
        row = now(key)
        assert (row.state, row.response_status, json.loads(stored_response(row).body)) == ("sealed", 201, {"id": 7})
        assert stored_response(row).headers == (("Content-Type", "application/json"),)
        assert row.expires_at > timezone.now() + timedelta(days=6), "nobody knows the retention of the view"

    @pytest.mark.full
    def test_a_response_that_has_no_body(self, person):
        key = idle()
        decide(person, key, "resolve", status=204, body="")
        assert stored_response(now(key)) == RecordedResponse(204, (), b"")

    @pytest.mark.full
    def test_what_cannot_be_a_response_is_said_and_nothing_is_recorded(self, person):
        key = idle()
        for fields in (
            {"status": 500}, {"status": 199}, {"status": ""}, {"status": "two"}, {"body": ""}, {"body": "{"},
            {"body": "NaN"}, {"body": '"\\u0000"'}, {"body": "[" * 100_000}, {"status": 204},
        ):  # fmt: skip
            response = decide(person, key, "resolve", **fields)
            assert response.status_code == 200, fields
            assert response.context["form"].errors, fields
        assert now(key).state == "in_flight"
        with pytest.raises(ValueError, match="500"):
            decisions.resolve_by_person("default", seen(key), lambda: None, status=500, data={})


def seen(key):
    return ClaimVersion(key.pk, key.owner_token, key.lease_expires_at)


@pytest.mark.wide
@pytest.mark.django_db
class TestRefused:
    """Whatever is shown on an old page: nothing is done, and nothing is written into the history."""

    @pytest.fixture(autouse=True)
    def nothing_in_the_history(self):
        yield
        assert history() == []

    def test_a_live_lease_is_nobodys_to_take(self, person, outside):
        key = held()
        IdempotencyKey.objects.filter(pk=key.pk).update(lease_expires_at=timezone.now() + timedelta(minutes=5))
        key = now(key)
        assert offered(person, key) == []
        for slug in SLUGS:
            page = person.get(page_of(key, slug))
            assert page["Location"] == page_of(key)
            for response in (page, decide(person, key, slug)):
                assert "works under this key" in told(response), slug
        assert now(key).owner_token == key.owner_token

    @pytest.mark.full
    def test_a_sweeper_has_taken_it_up_since(self, person, outside):
        key = held()
        assert Keys("default").store.take_if_stale(key.pk, new_claim().owner_token, lease=0.0, stale_after=0.0)
        for slug in SLUGS:
            assert "since you looked at it" in told(decide(person, key, slug)), slug
        assert now(key).state == "in_flight"

    def test_its_owner_came_further_since_and_has_lapsed_again(self, person, outside):
        """The owner token is the same. What was decided was decided about less."""
        key = held()
        store = Keys("default").store
        columns = write_progress(key.pk, store.find(key.pk).progress, store.alias)
        store.advance(key.pk, key.owner_token, columns, lease=0.0, stale_after=0.0, durable=False)
        for slug in SLUGS:
            assert "since you looked at it" in told(decide(person, key, slug)), slug
        assert now(key).state == "in_flight"

    @pytest.mark.full
    def test_it_has_its_answer(self, person):
        key = idle()
        assert Keys("default").store.seal(
            key.pk, key.owner_token, CREATED, retention=60.0, lease=30.0, durable=False
        ) is Sealing.SEALED  # fmt: skip
        for slug in SLUGS:
            assert "has its answer already" in told(decide(person, key, slug)), slug
            assert "has its answer already" in told(person.get(page_of(key, slug))), slug
        assert now(key).response_status == 201

    @pytest.mark.full
    def test_there_is_no_such_key_any_more(self, person):
        key = idle()
        IdempotencyKey.objects.all().delete()
        for slug in SLUGS:
            response = decide(person, key, slug)
            assert response.status_code == 302
            assert "free already" in told(response), slug

    @pytest.mark.full
    def test_a_page_that_was_tampered_with(self, person):
        key = idle()
        for fields in ({"owner_token": "x"}, {"owner_token": ""}, {"lease_expires_at": "yesterday"}):
            response = decide(person, key, "release", **fields)
            assert response.status_code == 200
            assert response.context["form"].errors, fields
        assert now(key) is not None

    def test_what_cannot_be_written_down_is_not_done(self, person, monkeypatch):
        key = idle()
        monkeypatch.setattr("django.contrib.admin.options.ModelAdmin.log_change", Mock(side_effect=ZeroDivisionError))
        for slug in SLUGS:
            with pytest.raises(ZeroDivisionError):
                decide(person, key, slug)
            assert (now(key).state, now(key).owner_token) == ("in_flight", key.owner_token), slug


@pytest.mark.full
@pytest.mark.django_db
def test_in_the_database_that_was_chosen(person, two_aliases, monkeypatch):
    key, asked = idle(), []
    monkeypatch.setattr(
        "django_idempotency.admin.decision_forms.decisions.release_by_person",
        lambda alias, *_, **__: asked.append(alias),
    )
    assert page_of(key, "release") + "?db=other" in person.get(page_of(key) + "?db=other").content.decode()
    response = person.post(page_of(key, "release") + "?db=other", decision(key, "release"))
    assert (asked, response["Location"]) == (["other"], page_of(key) + "?db=other")


@pytest.fixture
def rivals(committed_on_server):
    """Somebody who may do everything, where COMMIT commits."""
    return staff(*PERMISSIONS)


class TestRaces:
    def test_a_retry_goes_on_while_a_person_decides(self, rivals, crowd, outside):
        """The page was shown before. Released or answered otherwise, the payment could be made twice."""
        key = held(number=1)
        on_its_way, go_on = threading.Event(), threading.Event()

        def slowly(_key):
            on_its_way.set()
            assert go_on.wait(60)
            return "done"

        outside.answer = slowly
        retry = crowd.start(run_once, takes_keys, scope="tests", key=key.key, parameters={"number": 1})
        assert on_its_way.wait(60)
        for slug in SLUGS:
            assert "works under this key" in told(decide(rivals, key, slug)), slug
        go_on.set()
        assert retry.result(60).data == {"number": 1, "answer": "done"}
        assert history() == []
        assert len(outside.sent) == 2

    @pytest.fixture
    def while_open(self, crowd):
        """Let somebody wait for what another session has done and not committed."""
        if connection.vendor == "mysql":
            pytest.skip("MariaDB refuses a decision at once if the row is locked")

        def act(uncommitted, waiting):
            done, commit = threading.Event(), threading.Event()

            def hold():
                with transaction.atomic():
                    uncommitted()
                    done.set()
                    assert commit.wait(30)

            holder = crowd.start(hold)
            assert done.wait(30)
            waits = crowd.start(waiting)
            until_waiting(containing="idempotency_key")
            commit.set()
            holder.result(30)
            return waits.result(30)

        return act

    @pytest.mark.full
    def test_a_sweeper_is_just_taking_it(self, rivals, while_open, outside):
        key = held()
        response = while_open(
            lambda: Keys("default").store.take_if_stale(key.pk, new_claim().owner_token, lease=30.0, stale_after=0.0),
            lambda: decide(rivals, key, "release"),
        )
        assert "works under this key" in told(response)
        assert history() == []

    @pytest.mark.full
    def test_its_owner_is_just_sealing(self, rivals, while_open):
        """The row moves to another partition under the waiting statement."""
        key = idle()
        response = while_open(
            lambda: Keys("default").store.seal(
                key.pk, key.owner_token, CREATED, retention=60.0, lease=30.0, durable=False
            ),
            lambda: decide(rivals, key, "resolve"),
        )
        assert "has its answer already" in told(response)
        assert now(key).response_status == 201
        assert history() == []

    @pytest.mark.wide
    @pytest.mark.parametrize("first", ["release", "resolve"])
    def test_another_person_decides_just_after_the_record_was_read(self, rivals, outside, monkeypatch, first):
        key, other = held(), staff(*PERMISSIONS, username="other")
        admin = site.get_model_admin(IdempotencyKey)
        get_object = admin.get_object

        def read_and_let_other_decide(*arguments):
            monkeypatch.setattr(admin, "get_object", get_object)
            found = get_object(*arguments)
            decide(other, key, first)
            return found

        monkeypatch.setattr(admin, "get_object", read_and_let_other_decide)
        assert "was not saved" in told(decide(rivals, key, "resolve", status=201))
        assert [username for *_, username in history()] == ["other"]

    @pytest.mark.full
    def test_two_people_decide_at_once(self, rivals, crowd, outside):
        key = held()
        ways = ["release", "resolve", "sweep"] * 2
        clients = [staff(*PERMISSIONS, username=f"staff-{number}") for number in range(len(ways))]
        crowd.all_at_once([partial(decide, client, key, slug) for client, slug in zip(clients, ways, strict=True)])
        assert len(history()) == 1
        assert IdempotencyKey.objects.filter(state="in_flight").count() == 0

    @pytest.mark.wide
    @pytest.mark.parametrize("wraps", [False, True], ids=["installed", "wrapper"])
    def test_a_sweep_is_outside_the_transaction_of_the_request(self, rivals, outside, monkeypatch, settings, wraps):
        if wraps:
            opt_out_by_wrapper(monkeypatch)
            settings.ROOT_URLCONF = (path("admin/", site.urls),)
        monkeypatch.setitem(connections["default"].settings_dict, "ATOMIC_REQUESTS", True)
        key = held()
        assert "The operation is finished" in told(decide(rivals, key, "sweep"))
        assert now(key).state == "sealed"

    @pytest.mark.full
    def test_a_commit_whose_answer_was_lost_is_not_told_as_nothing_done(self, rivals, monkeypatch):
        key = idle()
        take_note = ModelAdmin.log_change

        def note(*arguments):
            monkeypatch.setattr(connections["default"], "commit", partial(lose, connections["default"].commit))
            return take_note(*arguments)

        def lose(commit):
            monkeypatch.delattr(connections["default"], "commit")
            commit()
            raise OperationalError

        monkeypatch.setattr(ModelAdmin, "log_change", note)
        assert "not known whether that was done" in told(decide(rivals, key, "resolve"))
        assert now(key).state == "sealed"
