"""The 200 of a form whose view has written nothing is replayed, until a request with other content takes its key."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event
from time import sleep
from uuid import uuid4

import pytest
from django.db import connection, connections, transaction  # noqa: F401 - for skipif
from django.http import HttpResponse, StreamingHttpResponse

from django_idempotency.claims import claim_or_replay
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from tests.acceptance.scenarios.site import REPLAYED, effect, problem, rows

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide


def order(request):
    """Each response is different, so that a replay cannot be mistaken for a second run."""
    name = request.POST["name"]
    if "Precognition" in request.headers:
        return HttpResponse(status=int(request.GET.get("status", 200)))
    if name.startswith("right"):
        effect()
    return HttpResponse(str(uuid4()))


@pytest.fixture
def send(site):
    def send(name, query="", **headers):
        return site.client("ann").post(f"/things/{query}", {"_idempotency_key": "a", "name": name}, headers=headers)

    return send


@wide
@pytest.mark.parametrize("status", [200, 204, 422])
def test_a_form_orders_after_precognition_has_validated_it(site, send, mode, status):
    site.add(idempotent_view(key=from_form, mode=mode)(order))
    for field in ("name", "address"):
        validated = send("right", f"?status={status}", precognition="true", precognition_validate_only=field)
        assert (validated.status_code, REPLAYED in validated) == (status, False)
    assert (send("right", f"?status={status}").status_code, rows()) == (200, 1)


def change_session(request):
    request.session["cart"] = request.POST["name"]
    return HttpResponse()


def add_hook(request):
    transaction.on_commit(lambda: None)
    return HttpResponse()


def write_in_stream(request):
    return StreamingHttpResponse(str(effect().pk) for _ in range(1))


@wide
@pytest.mark.parametrize(
    ("view", "policy"),
    [
        (add_hook, {}),
        (write_in_stream, {}),
        (lambda request: HttpResponse(status=204), {}),
        (order, {"key": lambda request: "not-that-of-the-form"}),
    ],
    ids=["hook", "stream", "204", "no form"],
)
def test_any_other_success_keeps_its_key(site, send, view, policy):
    site.add(idempotent_view(**{"key": from_form, "endpoint": "order", **policy})(view))
    assert send("one").status_code < 300
    assert problem(send("another")) == "key-reused"


def note_activity(get_response):
    def middleware(request):
        request.session["seen"] = str(uuid4())
        return get_response(request)

    return middleware


@wide
@pytest.mark.parametrize("engine", ["db", "signed_cookies"])
@pytest.mark.parametrize("saved_by", ["view", "middleware", "setting"])
@pytest.mark.parametrize(("view", "status"), [(order, 200), (change_session, 422)])
def test_only_what_the_view_changes_in_the_session_is_a_write(site, send, settings, engine, saved_by, view, status):
    settings.SESSION_ENGINE = f"django.contrib.sessions.backends.{engine}"
    settings.SESSION_SAVE_EVERY_REQUEST = saved_by == "setting"
    if saved_by == "middleware":
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.note_activity"]
    site.add(idempotent_view(key=from_form)(view))
    assert [send(name).status_code for name in ("one", "another")] == [200, status]


@wide
@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="it has one writer at a time")
@pytest.mark.parametrize("is_first", [True, False])
def test_an_order_waits_for_a_leased_validation(site, send, monkeypatch, is_first):
    is_running, is_waiting = Event(), Event()

    @idempotent_view(key=from_form, mode="leased", endpoint="order")
    def slow(request):
        if request.POST["name"] == "slow":
            is_running.set()
            is_waiting.wait(30)
        return order(request)

    def validate():
        try:
            return send("slow")
        finally:
            connections.close_all()

    monkeypatch.setattr(claim_or_replay, "sleep", lambda seconds: (is_waiting.set(), sleep(seconds)))
    site.add(slow)
    if not is_first:
        send("wrong")
    with ThreadPoolExecutor() as pool:
        validation = pool.submit(validate)
        assert is_running.wait(30)
        ordered = send("right")
        is_waiting.set()
    assert (validation.result().status_code, ordered.status_code, rows()) == (200, 200, 1)
