"""A corrected request takes the key of a refusal that has written, and what has written never runs again."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Permission, User
from django.db import connection, connections  # noqa: F401 - for skipif
from django.db.models import F
from rest_framework.authentication import BaseAuthentication

from django_idempotency.claims import corrections
from django_idempotency.models import IdempotencyKey
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, raises
from tests.acceptance.scenarios.ways import Reply, every_framework, viewset

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide

WRONG, ALSO_WRONG, RIGHT = {"code": 1}, {"code": 2}, {"code": 3}


@every_framework
@pytest.mark.parametrize("atomic_requests", [False, pytest.param(True, marks=wide)])
def test_a_corrected_request_takes_the_key(site, in_atomic_requests, way, mode, atomic_requests):
    in_atomic_requests(atomic_requests)
    site.add(way(Handling(answers(400), answers(403), answers()), {"mode": mode}))
    assert site.send(body=WRONG).status_code == 400
    second = site.send(body=ALSO_WRONG)
    assert_replays(site.send(body=ALSO_WRONG), second)
    assert problem(site.send(body=WRONG)) == "key-reused"

    third = site.send(body=RIGHT)
    assert third.status_code == 201
    assert_replays(site.send(body=RIGHT), third)
    assert {problem(site.send(body=body)) for body in (WRONG, ALSO_WRONG, {})} == {"key-reused"}
    assert (rows(), records()) == (3, 1)


def refer_to_nothing(call):
    Permission.objects.create(content_type_id=987_654, codename="nothing")
    return Reply(201)


def save_session_and_refuse(call):
    from django.contrib.sessions.backends.db import SessionStore

    SessionStore().create()
    return Reply(400)


@pytest.mark.parametrize(
    "correction",
    [lambda call: Reply(400), save_session_and_refuse, raises(RuntimeError), answers(503), refer_to_nothing],
    ids=["refused", "refused after an incidental write", "crashed", "unavailable", "failed at the commit"],
)
def test_a_correction_that_is_released_leaves_the_refusal_in_its_place(site, mode, correction):
    site.add(viewset(Handling(answers(400), correction, answers()), {"mode": mode}))
    first = site.send(body=WRONG)
    assert site.send(body=RIGHT).status_code in (400, 500, 503)
    assert_replays(site.send(body=WRONG), first)
    assert (rows(), records()) == (1, 1)
    assert site.send(body=RIGHT).status_code == 201


def test_a_final_refusal_cannot_be_corrected(site, mode):
    site.add(viewset(Handling(answers(402), answers()), {"mode": mode}))
    site.send(body=WRONG)
    assert problem(site.send(body=RIGHT)) == "key-reused"


class ByPermission(BaseAuthentication):
    """A row of any model can be an API key."""

    def authenticate(self, request):
        request._request.tenant = SimpleNamespace(pk=request.headers.get("Region"))
        api_key = Permission.objects.order_by("pk")[int(request.headers.get("Api-Key", 0))]
        return User.objects.get(username="ann"), api_key


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Host": "other.example"}, 422),
        ({"X-Tenant": "other"}, 422),
        ({"Region": "other"}, 422),
        ({"Api-Key": "1"}, 422),
        ({"Host": "testserver:8443", "X-Request-Id": "another"}, 201),
    ],
    ids=["host", "header", "request.tenant", "credential", "port and trace id"],
)
def test_only_the_same_sender_corrects(site, settings, headers, status):
    settings.ALLOWED_HOSTS = ["*"]
    site.add(viewset(Handling(answers(400), answers()), {}, authentication_classes=[ByPermission]))
    site.send(body=WRONG)
    assert site.send(body=RIGHT, headers=headers).status_code == status


@wide
def test_after_too_many_corrections_the_client_needs_a_new_key(site, monkeypatch):
    monkeypatch.setattr(corrections, "MOST_CORRECTIONS", 3)
    site.add(viewset(Handling(answers(400)), {}))
    assert [site.send(body={"code": code}).status_code for code in range(5)] == [400, 400, 400, 400, 422]


@wide
def test_a_correction_commits_nothing_if_the_refusal_has_gone_meanwhile(site, mode):
    def lose_refusal(call):
        effect()
        IdempotencyKey.objects.filter(state="sealed").update(owner_token=F("id"))
        return Reply(201)

    site.add(viewset(Handling(answers(400), lose_refusal), {"mode": mode}))
    site.send(body=WRONG)
    assert (problem(site.send(body=RIGHT)), rows(), records("in_flight")) == ("lease-lost", 1, 0)


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="SQLite has one writer")
def test_the_duplicate_of_a_correction_waits_for_its_response(site, mode, monkeypatch):
    is_running, is_awaited = Event(), Event()

    def run_slowly(call):
        monkeypatch.setattr(corrections, "place_beside", note_duplicate)
        is_running.set()
        assert is_awaited.wait(30)
        return answers()(call)

    def note_duplicate(row, place_beside=corrections.place_beside):
        is_awaited.set()
        return place_beside(row)

    def send_correction():
        try:
            return site.send(body=RIGHT)
        finally:
            connections.close_all()

    handling = Handling(answers(400), run_slowly)
    site.add(viewset(handling, {"mode": mode, "duplicates_wait": True} if mode.name == "LEASED" else {}))
    refusal = site.send(body=WRONG)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(send_correction)
        assert is_running.wait(30)
        assert_replays(site.send(body=WRONG), refusal)
        assert_replays(site.send(body=RIGHT), first.result())
    assert (handling.entered, rows(), records()) == (2, 2, 1)
