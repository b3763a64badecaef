"""Callers who have a session and no user, or neither."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from hashlib import sha1
from importlib import import_module

import pytest
from django.conf import settings
from django.contrib.auth import login
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.db import connection
from django.test import Client
from django.utils import timezone

from django_idempotency.awaiting import awaited
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.scopes import by_user_or_session
from django_idempotency.signals import counted
from tests.acceptance.scenarios.site import KEY, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.ways import Reply, async_function, bare, function, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]
each = pytest.mark.parametrize

GUESTS = {"scope": by_user_or_session, "allow_anonymous": True}


@pytest.fixture(autouse=True)
def engine(request, site, settings, tmp_path):
    settings.SESSION_ENGINE = f"django.contrib.sessions.backends.{getattr(request, 'param', 'db')}"
    settings.SESSION_FILE_PATH = str(tmp_path.parent)


every_engine = each("engine", ["db", "cached_db", "cache", "file", "signed_cookies"], indirect=True)


def open_viewset(handler, policy, name="Things"):
    return viewset(handler, policy, name, permission_classes=())


def fill_basket(call):
    call.request.session["basket"] = "a book"
    return Reply(200)


def order(call):
    call.request.session["order"] = number = str(effect().pk)
    return Reply(201, {"order": number})


def send(site, cookie=None, **options):
    """Send a request with this session cookie, whatever earlier responses have set."""
    cookies = site.client(None).cookies
    cookies.clear()
    if cookie:
        cookies["sessionid"] = cookie
    site.client(None).raise_request_exception = True
    return site.send(user=None, **options)


def cookie_of(response):
    return response.cookies["sessionid"].value


def new_guest(site):
    site.add(function(fill_basket, GUESTS, "basket"), "basket")
    return cookie_of(send(site, to="/basket/"))


@every_engine
@each("way", [function, open_viewset])
def test_each_guest_orders_once_with_the_old_or_the_new_cookie(site, way):
    site.add(way(order, GUESTS))
    one, other = new_guest(site), new_guest(site)
    first = send(site, one)
    assert_replays(send(site, one), first)
    assert_replays(send(site, cookie_of(first)), first)
    assert one not in IdempotencyKey.objects.get().scope
    assert send(site, other).json() != first.json()
    assert rows() == 2


def test_a_user_keeps_their_keys_when_the_project_admits_guests(site, settings):
    site.add(function(order, {}))
    first = site.send()
    settings.IDEMPOTENCY = {"SCOPE": "django_idempotency.scopes.by_user_or_session", "ALLOW_ANONYMOUS": True}
    assert_replays(site.send(), first)
    assert send(site).status_code == 201


@each("way", [function, async_function, open_viewset])
def test_a_caller_without_a_session_is_served_unprotected_and_counted(site, way):
    heard = []

    def hear(outcome, **_):
        heard.append(outcome)

    site.add(way(lambda call: Reply(200, call.data), GUESTS))
    counted.connect(hear)
    response = send(site, body={"item": 1})
    counted.disconnect(hear)
    assert (response.json(), heard, records()) == ({"item": 1}, ["anonymous"], 0)


def test_a_caller_without_a_session_is_refused_by_default(site):
    site.add(function(order, {"scope": by_user_or_session}))
    assert problem(send(site)) == "anonymous-scope"


@operation("tests.order_of_a_guest")
def place_order(op):
    return op.finish(lambda: {"order": str(effect().pk)})


def test_an_operation_runs_only_for_a_guest_whose_retry_can_be_recognised(site):
    site.add(function(lambda call: Reply(200, place_order().data), {**GUESTS, "mode": "phased"}))
    assert problem(send(site)) == "anonymous-scope"
    cookie = new_guest(site)
    first = send(site, cookie)
    assert_replays(send(site, cookie), first)
    assert rows() == 1


def test_a_user_whom_the_scope_refuses_is_not_served_as_anonymous(site):
    site.add(function(order, {**GUESTS, "scope": lambda request: None}))
    assert problem(site.send()) == "anonymous-scope"


@every_engine
def test_guests_with_the_same_made_up_cookie_share_no_response(site):
    site.add(function(order, GUESTS))
    assert send(site, "a" * 32).json() != send(site, "a" * 32).json()
    assert records() == 0


def test_an_expired_session_gets_its_replays_and_makes_no_new_records(site):
    site.add(function(order, GUESTS))
    cookie = new_guest(site)
    first = send(site, cookie)
    Session.objects.update(expire_date=timezone.now())
    assert_replays(send(site, cookie), first)
    assert (send(site, cookie, key="another").status_code, records()) == (201, 1)


def by_tenant_and_guest(request):
    caller = by_user_or_session(request)
    return caller and f"tenant/{caller}"


@each("engine", ["db", "cache", "signed_cookies"], indirect=True)
@each("scope", [by_user_or_session, by_tenant_and_guest])
def test_a_view_that_cycles_the_session_key_runs_once_for_each_key(site, scope, mode):
    def cycle(call):
        call.request.session.cycle_key()
        return order(call)

    site.add(open_viewset(cycle, {**GUESTS, "scope": scope, "mode": mode}))
    cookie = new_guest(site)
    for key in ("first", "second"):
        first = send(site, cookie, key=key)
        assert_replays(send(site, cookie, key=key), first)
        cookie = cookie_of(first)
        assert_replays(send(site, cookie, key=key), first)
    assert rows() == 2


@every_engine
@each("end", ["flush", "cycle_key", "clear"])
@each("writes_to_session", [False, True])
def test_a_checkout_that_ends_the_session_runs_once_with_each_cookie_that_follows(site, end, writes_to_session):
    def check_out(call):
        getattr(call.request.session, end)()
        return order(call) if writes_to_session else Reply(201, str(effect().pk))

    site.add(function(check_out, GUESTS))
    cookie = new_guest(site)
    first, retry = send(site, cookie), send(site, cookie)
    assert_replays(retry, first)
    for response in (first, retry):
        assert_replays(send(site, cookie_of(response) if response.cookies else cookie), first)


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer at a time")
@each("engine", ["db", "cached_db", "cache", "file"], indirect=True)
@each("end", ["flush", "cycle_key", "aflush"])
def test_a_duplicate_is_refused_while_a_checkout_that_has_ended_the_session_runs(site, end):
    def send_duplicate():
        client = Client()
        client.cookies["sessionid"] = cookie
        with closing(connection):
            return client.post("/things/", {}, "application/json", headers={KEY: "k", "Duplicate": "yes"}).status_code

    def check_out(call):
        if "Duplicate" in call.request.headers:
            return Reply(201)
        awaited(getattr(call.request.session, end)())
        with ThreadPoolExecutor() as pool:
            return Reply(201, {"duplicate": pool.submit(send_duplicate).result()})

    site.add(function(check_out, GUESTS))
    cookie = new_guest(site)
    assert send(site, cookie, key="k", body={}).json() == {"duplicate": 409}
    assert not import_module(settings.SESSION_ENGINE).SessionStore().exists(cookie)


@each("engine", ["signed_cookies"], indirect=True)
def test_guests_whose_signed_cookies_are_equal_share_no_response(site):
    site.add(bare(fill_basket, {}), "unprotected")
    site.add(function(order, GUESTS))
    cookie = cookie_of(send(site, to="/unprotected/"))
    assert send(site, cookie).json() != send(site, cookie).json()


def start_sessions(get_response):
    def middleware(request):
        if sent := request.headers.get("Session-Id"):
            key = sha1(sent.encode()).hexdigest()
            request.session = import_module(settings.SESSION_ENGINE).SessionStore(key)
            request.session.save(must_create=not request.session.exists(key))
        elif not request.session.session_key:
            request.session.create()
        request.session["seen"] = True
        return get_response(request)

    return middleware


def test_a_session_that_a_middleware_creates_counts_only_once_the_client_sends_it(site, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.start_sessions"]
    site.add(function(order, {"scope": by_user_or_session}))
    refused = send(site)
    assert problem(refused) == "anonymous-scope"
    assert send(site, cookie_of(refused)).status_code == 201


def test_a_session_that_a_header_names_is_protected_from_its_first_request(site, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.start_sessions"]
    site.add(open_viewset(order, GUESTS))
    first, again, other = (send(site, headers={"Session-Id": name}) for name in ("one", "one", "two"))
    assert_replays(again, first)
    assert other.json() != first.json()


@each("way", [function, async_function, open_viewset])
def test_each_protected_endpoint_that_logs_somebody_in_is_logged_once(site, way, caplog):
    user = User.objects.create(username="ann")

    def log_in(call):
        login(call.django_request, user)
        return Reply()

    names = [f"{way.__name__}_{name}" for name in ("login", "signup")]
    for name in names:
        site.add(way(log_in, {**GUESTS, "endpoint": name}), name)
    site.add(bare(log_in, {}), "unprotected")
    for name in [*names, "unprotected"] * 2:
        assert send(site, new_guest(site), to=f"/{name}/").status_code == 201
    assert [line.partition(":")[0] for line in caplog.messages if "Leave this view unprotected" in line] == names
