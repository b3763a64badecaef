"""AT_MOST_ONCE mode under ATOMIC_REQUESTS: the claim does not cut the request's transaction in two."""

from functools import partial, wraps
from threading import Barrier, Event
from time import sleep
from unittest.mock import patch

import pytest
from django.contrib.auth.decorators import login_required, permission_required
from django.contrib.auth.models import Permission, User
from django.db import connection, connections, transaction
from django.db.backends.signals import connection_created
from django.test import Client
from psycopg import IsolationLevel
from rest_framework.authentication import BaseAuthentication
from rest_framework.exceptions import ValidationError
from rest_framework.views import APIView

from django_idempotency.claims import claim_or_replay, corrections
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.storage.dialects import Now
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.ways import Reply, function, viewset
from tests.support.timing.crowds import Crowd
from tests.support.timing.waiting import eventually

MODE = {"mode": "at_most_once"}

wide = pytest.mark.wide
on_postgresql = pytest.mark.skipif(connection.vendor != "postgresql", reason="SET LOCAL is PostgreSQL's")


@pytest.fixture(autouse=True)
def _in_atomic_requests(in_atomic_requests):
    in_atomic_requests()


@pytest.fixture
def on_server(committed):
    if connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")


@pytest.fixture
def crowd(on_server):
    with Crowd() as crowd:
        yield crowd


@pytest.fixture
def opened(on_server):
    """The connections that are opened besides those of the requests' own threads."""
    found = []

    def note(connection, **_):
        if connection.settings_dict is not connections.settings[connection.alias]:
            found.append(connection)

    connection_created.connect(note)
    yield found
    connection_created.disconnect(note)
    assert [each for each in found if each.connection is not None] == []


def after(act, handler, **policy):
    """Return a viewset whose ``initial()`` calls ``act``."""

    def initial(self, request, *args, **kwargs):
        APIView.initial(self, request, *args, **kwargs)
        act()

    return viewset(handler, MODE | policy, initial=initial)


def decorated(act, view):
    @wraps(view)
    def decorator(request, **arguments):
        act()
        return view(request, **arguments)

    return decorator


def send_alone(site, *args, **options):
    """Send a request with a client of its own, as another thread must."""
    client = Client(raise_request_exception=False)
    client.cookies = site.client("ann").cookies
    own = type(site)()
    own._clients["ann"] = client
    return own.send(*args, **options)


def query(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.description and cursor.fetchone()[0]


def read_tenant(call):
    return Reply(201, query("SELECT current_setting('app.tenant', true)"))


@on_postgresql
@pytest.mark.parametrize("place", ["initial", "dispatch", "decorator"])
@pytest.mark.parametrize(
    "sql", ["SET LOCAL app.tenant = 'acme'", "SELECT set_config('app.' || 'tenant', 'acme', true)"]
)
def test_a_tenant_that_is_set_before_the_handler_reaches_it(site, opened, place, sql):
    choose = partial(query, sql)

    def dispatch(self, *args, **kwargs):
        choose()
        return IdempotencyMixin.dispatch(self, *args, **kwargs)

    views = {
        "initial": after(choose, read_tenant),
        "dispatch": viewset(read_tenant, MODE, dispatch=dispatch),
        "decorator": decorated(choose, function(read_tenant, MODE)),
    }
    site.add(views[place])
    first = site.send()
    assert (first.json(), len(opened)) == ("acme", 1)
    assert_replays(site.send(), first)
    assert (query("SELECT current_setting('app.tenant', true)"), connection.execute_wrappers) == ("", [])


def test_a_lock_of_initial_keeps_two_withdrawals_apart(site, crowd, opened):
    wallet, seen, both_have_begun = effect("full"), {}, Barrier(2)

    def lock():
        both_have_begun.wait(30)
        seen[connection.connection] = Transfer.objects.select_for_update().get(pk=wallet.pk).memo

    def withdraw(call):
        if seen[connection.connection] == "empty":
            return Reply(402)
        sleep(0.1)  # Without the lock, the other request would read the wallet meanwhile.
        Transfer.objects.filter(pk=wallet.pk).update(memo="empty")
        return Reply(201)

    site.add(after(lock, withdraw))
    site.client("ann")
    answers = crowd.all_at_once([partial(send_alone, site, key) for key in ("one", "another")])
    assert sorted(each.status_code for each in answers) == [201, 402]


@pytest.mark.parametrize("error", [ValidationError("no"), KeyError()], ids=["400", "crash"])
def test_a_credit_that_initial_has_taken_is_given_back_if_the_handler_raises(site, opened, error):
    def fails(call):
        raise error

    handling = Handling(fails)
    site.add(after(effect, handling))
    first = site.send()
    assert (rows(), records()) == (0, 1)
    assert (site.send().status_code, handling.entered, rows()) == (first.status_code, 1, 0)


@wide
@pytest.mark.parametrize("locks", [False, True])
def test_a_user_whom_the_authentication_has_created_keeps_her_id_for_the_retry(site, opened, locks):
    class CreatesUsers(BaseAuthentication):
        def authenticate(self, request):
            user, _ = User.objects.get_or_create(username="new")
            return User.objects.select_for_update().get(pk=user.pk) if locks else user, None

    def crashes(call):
        raise KeyError

    handling = Handling(crashes)
    site.add(viewset(handling, MODE, authentication_classes=[CreatesUsers]))
    statuses = [site.send(user=None).status_code for _ in range(3)]
    assert (statuses, handling.entered) == ([503 if locks else 500, 500, 500], 1)


@wide
@pytest.mark.parametrize("mails", [False, True], ids=["update_or_create", "on_commit"])
def test_the_first_request_of_a_single_sign_on_is_served(site, opened, mails):
    welcomed = []

    class SignsOn(BaseAuthentication):
        def authenticate(self, request):
            find = User.objects.get_or_create if mails else User.objects.update_or_create
            user, is_new = find(username="new", defaults={"email": "new@example.com"})
            if is_new and mails:
                transaction.on_commit(lambda: welcomed.append(user.username))
            return user, None

    site.add(viewset(lambda call: Reply(201, str(effect().pk)), MODE, authentication_classes=[SignsOn]))
    first = site.send(user=None)
    assert first.status_code == 201
    assert_replays(site.send(user=None), first)
    assert (rows(), welcomed) == (1, ["new"] if mails else [])


@wide
def test_a_hook_of_initial_waits_for_the_handler(site, opened):
    events = []
    site.add(after(lambda: transaction.on_commit(lambda: events.append("hook")), lambda call: Reply(201, [*events])))
    assert (site.send().json(), events) == ([], ["hook"])


def test_plain_reads_need_no_second_connection(site, opened):
    def succeeds(call):
        return Reply(201, {"id": str(effect().pk)})

    site.client("ann")
    User.objects.get().user_permissions.add(Permission.objects.get(codename="add_user"))
    site.add(
        after(lambda: (User.objects.filter(username__iexact="ann", date_joined__lt=Now()).exists(), rows()), succeeds),
        "rest",
    )
    site.add(login_required(permission_required("auth.add_user")(function(succeeds, MODE))), "plain")
    for path in ("/rest/", "/plain/"):
        first = site.send(to=path)
        assert_replays(site.send(to=path), first)
    assert (rows(), opened, connection.execute_wrappers) == (2, [], [])


@wide
def test_a_write_on_another_database_stays_in_its_transaction(site, other, in_atomic_requests, opened):
    def refuses(call):
        raise ValidationError("no")

    in_atomic_requests(False)
    in_atomic_requests(alias=other)
    site.add(after(lambda: Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT), refuses))
    assert (site.send().status_code, rows(), records("sealed"), opened) == (400, 0, 1, [])


@wide
def test_a_duplicate_waits_on_one_second_connection(site, crowd, opened, monkeypatch):
    pauses, may_end = [], Event()

    def pause(seconds):
        pauses.append(seconds)
        if len(pauses) == 5:
            may_end.set()
            eventually(lambda: records("sealed"), "the seal")

    monkeypatch.setattr(claim_or_replay, "sleep", pause)
    handling = Handling(lambda call: may_end.wait(30) and Reply(201))
    site.add(after(effect, handling))
    site.client("ann")
    first = crowd.start(send_alone, site)
    eventually(lambda: handling.entered, "the handler")
    assert_replays(site.send(), first.result(30))
    assert (len(pauses), len(opened)) == (5, 2)


@wide
def test_a_request_that_must_be_repeated_gives_back_what_initial_has_taken(site, crowd, opened):
    may_end = Event()
    handling = Handling(lambda call: may_end.wait(30) and Reply(201))
    site.add(after(effect, handling, duplicates_wait=False))
    site.client("ann")
    first = crowd.start(send_alone, site)
    eventually(lambda: handling.entered, "the handler")
    duplicate = site.send()
    may_end.set()
    assert (problem(duplicate), first.result(30).status_code, rows()) == ("in-progress", 201, 1)


@pytest.fixture
def repeatable_read(on_server):
    level = IsolationLevel.REPEATABLE_READ if connection.vendor == "postgresql" else "repeatable read"
    with patch.dict(connection.settings_dict["OPTIONS"], isolation_level=level):
        connection.close()
        yield
    connection.close()


@wide
@pytest.mark.usefixtures("repeatable_read")
@pytest.mark.parametrize("act", [effect, rows], ids=["write", "read"])
def test_two_equal_corrections_run_once_under_repeatable_read(site, crowd, opened, monkeypatch, act):
    """The second has taken its snapshot, and has found the refusal, before the first one runs to its end."""
    answers, place_beside = [], corrections.place_beside

    def let_the_other_finish(row):
        monkeypatch.setattr(corrections, "place_beside", place_beside)
        answers.append(crowd.start(send_alone, site, body={"amount": "2"}).result(30))
        return place_beside(row)

    handling = Handling(lambda call: Reply(400), lambda call: Reply(201, {"id": str(effect().pk)}))
    site.add(after(act, handling))
    site.send()
    monkeypatch.setattr(corrections, "place_beside", let_the_other_finish)
    assert_replays(site.send(body={"amount": "2"}), answers[0])
    assert (handling.entered, records(), len(opened)) == (2, 1, 3)


@wide
@on_postgresql
@pytest.mark.parametrize("key", [None, "one"])
def test_a_default_of_repeatable_read_refuses_a_lost_update(site, crowd, key):
    wallet, seen = effect("10"), []

    def read_while_another_request_writes():
        seen.append(Transfer.objects.get(pk=wallet.pk).memo)
        crowd.start(lambda: Transfer.objects.filter(pk=wallet.pk).update(memo="5")).result(30)

    def withdraw(call):
        Transfer.objects.filter(pk=wallet.pk).update(memo=str(int(seen[-1]) - 1))
        return Reply(201)

    # The alias has first led to a server with the usual default.
    site.add(after(rows, lambda call: Reply(201)), "usual")
    site.add(after(read_while_another_request_writes, withdraw, required=False), "strict")
    assert site.send("earlier", to="/usual/").status_code == 201
    options = connection.settings_dict["OPTIONS"]
    strict = options.get("options", "") + r" -c default_transaction_isolation=repeatable\ read"
    with patch.dict(options, options=strict):
        connection.close()
        status = site.send(key, to="/strict/").status_code
    connection.close()
    assert (status, Transfer.objects.get().memo) == (500, "5")


def test_inside_a_test_case_the_claim_stays_on_its_connection(site, db):
    site.add(after(effect, lambda call: Reply(201, rows())))
    first = site.send()
    assert_replays(site.send(), first)
    assert first.json() == 1
