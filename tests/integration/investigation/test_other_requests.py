"""The admin and ``show`` list a caller's timeline, and draw no conclusion from it."""

import json
import random
from datetime import timedelta

import pytest
from django.contrib.auth.admin import UserAdmin
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from django_idempotency.admin import key_pages
from django_idempotency.admin.key_admin import IdempotencyKeyAdmin
from django_idempotency.core.fingerprint import SCHEME_OF_TOMBSTONES
from django_idempotency.core.headers import DECLINED, FORM_ERRORS, GIVEN_UP, PROVISIONAL
from django_idempotency.investigation.other_requests import find_others, match_others
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations.derivation import derive_key
from django_idempotency.storage.base import NEVER
from django_idempotency.urls.discovery.endpoints import find_webhook_endpoints
from tests.integration.admin.action_helpers import staff
from tests.integration.admin.search_helpers import KEY, LIST, VIEW, answered, find, page_of, text
from tests.support.databases.records import claim, held, stale

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

SAME = b"s" * 32
PAYMENT = "payments.card_payment"
REFUND = "shop.views.refund:POST"
EQUAL, NO_ANSWER, MORE = "the same content", "no answer", "There are more requests"
DECLINED_FORM = {"status": 302, "operation": PAYMENT, "response_headers": [DECLINED]}


def read_marks(page):
    return {row["url"]: row["marks"] for row in page.context["timeline"] if not row["is_this"]}


def read_summary(client, key):
    summary = client.get(page_of(key)).context["summary"]
    return f"{summary.title}. {summary.text}"


def show(capsys, key, *arguments):
    call_command("idempotency", "show", *arguments, "--json")
    records = json.loads(capsys.readouterr().out)["databases"][0]["records"]
    (shown,) = (each for each in records if each["id"] == str(key.pk))
    return shown


def after(key, **time):
    return key.claimed_at + timedelta(**time)


def pay_twice(user, *, first_status=201, **changes):
    now = timezone.now()
    earlier = now - timedelta(seconds=8)
    first = answered(user, key="first", fingerprint=SAME, claimed_at=earlier, status=first_status, **changes)
    return first, answered(user, key="second", fingerprint=SAME, claimed_at=now, **changes)


def test_each_key_of_the_same_request_leads_to_the_other(support, alice):
    first, second = pay_twice(alice)
    for key, other, gap in ((first, second, "8 s later"), (second, first, "8 s earlier")):
        page = support.get(page_of(key))
        assert page_of(other) in page.content.decode()
        assert gap in text(page)
        assert "can be meant" in text(page)


def test_two_payments_with_different_card_tokens_lead_to_each_other_with_the_time_between_them(support, alice, capsys):
    now = timezone.now()
    first = answered(alice, key="first", claimed_at=now - timedelta(seconds=5), operation=PAYMENT)
    second = answered(alice, key="second", claimed_at=now, operation=PAYMENT)
    for key, other, gap in ((first, second, "5 s later"), (second, first, "5 s earlier")):
        page = support.get(page_of(key))
        assert page_of(other) in page.content.decode()
        assert gap in text(page)
        assert ("still kept" in text(page), MORE in text(page), "different" in text(page)) == (True, False, False)
        assert "can be meant" not in text(page), "they may have meant both"
        assert EQUAL not in text(page)
    call_command("idempotency", "show", "first")
    assert "second, 5 s later: went through (201)" in capsys.readouterr().out
    call_command("idempotency", "show", "first", "--json")
    (shown,) = json.loads(capsys.readouterr().out)["databases"][0]["records"]
    assert (shown["close_in_time"], shown["same_request"]) == ([str(second.pk)], [])


def test_the_success_of_an_operation_does_not_say_that_something_was_paid(support, alice):
    said = read_summary(support, answered(alice, operation="parcels.buy_label"))
    assert (said.startswith("This request ran once"), "pay" in said, "paid" in said) == (True, False, False)


def test_on_the_next_day_the_list_has_times_that_can_be_compared(support, alice, capsys):
    start = timezone.now().replace(hour=0, minute=10, second=0) - timedelta(days=1)
    for seconds in (0, 5, 1505):
        answered(alice, key=f"after-{seconds}", claimed_at=start + timedelta(seconds=seconds), operation=PAYMENT)
    call_command("idempotency", "show", "--customer", "alice")
    for shown in (text(find(support, "", "alice")), capsys.readouterr().out):
        assert all(each in shown for each in ("00:10:00", "00:10:05", "00:35:05"))


def test_the_timeline_has_the_ten_nearest_and_the_five_nearest_of_each_kind(support, alice, capsys):
    key = answered(alice, fingerprint=SAME)

    def add(name, number, hours, **changes):
        times = [
            after(key, hours=hours, minutes=n) if n % 2 else after(key, hours=-hours, minutes=-n) for n in range(number)
        ]
        return [answered(alice, key=f"{name}{n}", claimed_at=when, **changes) for n, when in enumerate(times)]

    near, of_endpoint = add("near", 30, 1, endpoint=REFUND), add("endpoint", 30, 2)
    equal, failed = add("equal", 6, 50, fingerprint=SAME), add("failed", 6, 90, endpoint=REFUND, status=500)
    answered(alice, endpoint="shop.bill:RUN")
    answered(User.objects.create_user("bob", id=int(f"{alice.pk}0")), fingerprint=SAME)
    expected = {each: [] for each in near[:10] + of_endpoint[:5]}
    expected |= {each: [EQUAL] for each in equal[:5]} | {each: [NO_ANSWER] for each in failed[:5]}
    page = support.get(page_of(key))
    assert read_marks(page) == {page_of(other): marks for other, marks in expected.items()}
    in_order = sorted([key, *expected], key=lambda each: each.claimed_at)
    assert [row["url"] for row in page.context["timeline"]] == list(map(page_of, in_order))
    assert MORE in text(page)
    for arguments in ([str(key.pk)], ["--customer", "alice"]):
        shown = show(capsys, key, *arguments)
        assert set(shown["same_request"]) == {str(other.pk) for other in equal[:5]}
        assert set(shown["close_in_time"]) == {str(other.pk) for other in expected if other not in equal}
        assert shown["has_more_requests"]


@pytest.mark.parametrize("seed", range(3))
def test_the_query_and_the_search_by_customer_choose_what_the_rule_says(alice, seed):
    dice, now = random.Random(seed), timezone.now()
    for n in range(80):
        changes = {"key": f"k{n}", "claimed_at": now - timedelta(seconds=dice.uniform(0, 1e6))}
        changes |= {"endpoint": dice.choice([VIEW, REFUND, REFUND]), "fingerprint": dice.choice([SAME, b"%d" % n])}
        if dice.random() < 0.1:
            held(**changes, scope=f"auth.user:{alice.pk} {changes['endpoint']}")
        else:
            answered(alice, **changes, status=dice.choice([201, 201, 201, 402, 500]))
    records = list(IdempotencyKey.objects.all())
    matched = match_others(records)
    for key in records[::8]:
        nearest = sorted(records, key=lambda each, key=key: abs(each.claimed_at - key.claimed_at))[1:]
        of_endpoint = [each for each in nearest if each.scope == key.scope]
        equal = [each for each in of_endpoint if bytes(each.fingerprint) == bytes(key.fingerprint)]
        unanswered = [each for each in nearest if each.response_status in (None, 500)]
        expected = {*nearest[:10], *of_endpoint[:5], *equal[:5], *unanswered[:5]}
        assert set(find_others(key, seconds=60).records) == set(matched[key.pk].records) == expected


@pytest.mark.parametrize(("distant", "has_more"), [(5, False), (6, True)])
def test_it_says_that_there_are_more_only_if_there_are(support, alice, capsys, distant, has_more):
    key = answered(alice)
    for n in range(10 + distant):
        answered(alice, key=f"k{n}", endpoint=REFUND if n < 10 else VIEW, claimed_at=after(key, minutes=n + 1))
    call_command("idempotency", "show", str(key.pk))
    for said in (text(support.get(page_of(key))), capsys.readouterr().out):
        assert (MORE in said, "still kept" in said) == (has_more, True)


def test_the_search_by_customer_points_out_equal_requests_however_far_apart(support, alice):
    key = answered(alice, fingerprint=SAME)
    for n in range(30):
        answered(alice, key=f"k{n}", claimed_at=after(key, hours=-n - 1))
    equal = answered(alice, key="equal", fingerprint=SAME, claimed_at=after(key, days=-6))
    page = find(support, "", "alice")
    assert [row["url"] for row in page.context["found"] if row["marks"] == [EQUAL]] == [page_of(key), page_of(equal)]
    assert ("can be meant" in text(page), "still kept" in text(page)) == (True, True)


@pytest.mark.parametrize("name", ["everybody", "everyone"])
def test_a_shared_scope_stays_at_its_endpoint(support, alice, name):
    key, other = (answered(alice, key=each, scope=f"{name} {VIEW}") for each in "ab")
    answered(alice, key="c", scope=f"{name} {REFUND}")
    page = support.get(page_of(key))
    assert (list(read_marks(page)), "of any customer" in text(page)) == ([page_of(other)], True)


@pytest.mark.parametrize(
    "refusal",
    [
        {"status": 409},
        {"status": 402},
        {"status": 402, "operation": PAYMENT, "response_headers": [[GIVEN_UP, "it was down"]]},
        DECLINED_FORM,
        {"status": 200, "response_headers": [FORM_ERRORS, PROVISIONAL]},
    ],
    ids=["refused", "declined", "given up", "declined form", "errors of a form"],
)
def test_a_refusal_speaks_only_of_its_own_attempt_whatever_has_followed(support, alice, refusal):
    key = answered(alice, **refusal)
    alone = read_summary(support, key)
    assert ("his attempt" in alone, "does not tell whether another" in alone) == (True, True)
    paid = answered(alice, key="paid", endpoint=REFUND, claimed_at=after(key, minutes=35))
    assert (read_summary(support, key), read_marks(support.get(page_of(key)))) == (alone, {page_of(paid): []})


def test_a_request_whose_outcome_is_open_warns_of_a_second_effect(support, alice, subtests):
    keys = [claim(), stale(), held(), held(sweep_after=NEVER), held(mode="at_most_once")]
    keys += [answered(alice, key=str(status), status=status) for status in (202, 500, 1000)]
    for key in keys:
        said = read_summary(support, key)
        with subtests.test(said):
            assert "A new attempt could take effect a second time." in said
            page = support.get(page_of(key)).text
            assert ("attention bad" in page) == said.startswith("Needs a decision")
    assert "second time" not in read_summary(support, answered(alice))


def test_a_form_whose_call_was_declined_may_have_succeeded_without_it(support, alice):
    said = read_summary(support, answered(alice, **DECLINED_FORM))
    assert (said.startswith("Its call was declined"), "without it" in said) == (True, True)


@pytest.mark.parametrize(
    ("notes", "words", "fact"),
    [
        ([FORM_ERRORS, PROVISIONAL], "form shown again with errors", "saved nothing"),
        ([FORM_ERRORS], "form shown again with errors", "may still have saved"),
        ([PROVISIONAL], "page shown, apparently nothing saved", "saved nothing"),
    ],
)
def test_the_page_of_a_form_is_not_called_a_normal_answer(support, alice, capsys, notes, words, fact):
    key = answered(alice)
    assert fact in read_summary(support, answered(alice, key="errors", status=200, response_headers=notes))
    call_command("idempotency", "show", str(key.pk))
    pages = (support.get(page_of(key)), find(support, "", "alice"), support.get(f"{LIST}?state=sealed"))
    for said in (*map(text, pages), capsys.readouterr().out):
        assert (words in said, "answered normally" in said) == (True, False)


def test_a_request_that_a_subclass_hides_has_only_its_distance_and_its_marks(support, alice, monkeypatch):
    key, hidden = answered(alice), answered(alice, endpoint="shop.views.secret_loan:POST", status=500)
    get_queryset = IdempotencyKeyAdmin.get_queryset
    monkeypatch.setattr(IdempotencyKeyAdmin, "get_queryset", lambda *given: get_queryset(*given).exclude(pk=hidden.pk))
    page = support.get(page_of(key))
    assert ("Secret loan" in page.text, str(hidden.pk) in page.text) == (False, False)
    assert page.context["timeline"][1] == {"is_this": False, "gap": "0 s later", "marks": [NO_ANSWER]}


def test_an_unfinished_request_is_found_and_still_asks_for_its_decision(support, alice):
    paid = answered(alice, fingerprint=SAME)
    unfinished = held(scope=paid.scope, fingerprint=SAME, sweep_after=NEVER)
    assert page_of(unfinished) in support.get(page_of(paid)).content.decode()
    page = support.get(page_of(unfinished))
    assert page_of(paid) in page.content.decode()
    assert "Needs a decision" in text(page)


def test_webhooks_functions_and_requests_without_a_key_have_no_list(support, alice):
    webhook = min(find_webhook_endpoints())
    for changes in ({"endpoint": webhook}, {"endpoint": "shop.bill:RUN"}, {"scope": f"nobody {VIEW}"}):
        page = support.get(page_of(pay_twice(alice, **changes)[0]))
        assert ("timeline" in page.context, "still kept" in text(page)) == (False, False), changes
    assert EQUAL not in text(find(support, "", "alice"))


def test_converted_records_are_not_equal_by_their_fingerprints(support, alice):
    first, second = pay_twice(alice, fingerprint_scheme=SCHEME_OF_TOMBSTONES)
    assert read_marks(support.get(page_of(first))) == {page_of(second): []}


def test_a_search_that_ran_out_of_time_names_the_index_and_lists_the_unfinished_requests(
    support, alice, monkeypatch, capsys
):
    first, _second = pay_twice(alice)
    unfinished, summary = held(scope=first.scope), read_summary(support, first)
    monkeypatch.setattr(key_pages, "GLANCE", 0)
    page = support.get(page_of(first))
    assert ("ran out of time" in text(page), "idempotency_key_callers" in text(page)) == (True, True)
    assert (read_marks(page), read_summary(support, first)) == ({page_of(unfinished): [NO_ANSWER]}, summary)
    call_command("idempotency", "show", str(first.pk), "--time-limit", "1e-9")
    assert "idempotency_key_callers" in capsys.readouterr().out


def test_the_search_shows_a_whole_key_and_the_list_of_everybody_only_its_ends(support, alice):
    answered(alice, key="<b>1234567890-and-the-rest", status=402)
    found, listed = find(support, "", "alice").text, support.get(LIST, {"state": "sealed"}).text
    assert (">declined (402)<" in found, "&lt;b&gt;1234567890-and-the-rest" in found) == (True, True)
    assert (">declined (402)<" in listed, "&lt;b&gt;1234567890…" in listed) == (True, True)


def test_show_names_the_other_key_of_the_same_request(alice, capsys):
    first, second = pay_twice(alice)
    for arguments in (["first"], [str(first.pk)], ["--customer", "alice"]):
        call_command("idempotency", "show", *arguments)
        printed = capsys.readouterr().out
        assert f"second, 8 s later: went through (201); {EQUAL}" in printed
    call_command("idempotency", "show", "first", "--json")
    printed = capsys.readouterr().out
    assert f'"same_request": ["{second.pk}"]' in json.dumps(json.loads(printed))


def test_a_derived_key_that_is_not_found_says_to_search_by_customer(support, alice):
    key = answered(alice)
    derived = derive_key(key.scope, key.key, "charge")
    assert "Search by customer" in text(find(support, derived))
    with pytest.raises(CommandError, match="Search by customer"):
        call_command("idempotency", "show", derived)


def test_a_key_under_by_credential_leads_to_its_user(support, alice):
    key = answered(alice, scope=f"auth.user:{alice.pk}/authtoken.token:{'1f' * 16} {VIEW}")
    assert f"/admin/auth/user/{alice.pk}/change/" in support.get(page_of(key)).content.decode()


def test_pages_name_a_customer_only_to_those_who_may_view_her(support, alice, subtests):
    key = held(scope=f"auth.user:{alice.pk} {VIEW}", sweep_after=NEVER)
    alice.username = "<b>alice"
    alice.save()
    stranger = staff("view", username="stranger")
    for address in (page_of(key), LIST, f"{LIST}dashboard/", f"{LIST}find/?customer=auth.user:{alice.pk}"):
        with subtests.test(address):
            assert f"&lt;b&gt;alice (user {alice.pk})" in support.get(address).text
            hidden = text(stranger.get(address))
            assert (f"user {alice.pk}" in hidden, "alice" in hidden) == (True, False)


@pytest.mark.parametrize("page", ["", "?state=sealed", "dashboard/", f"find/?key={KEY}"])
def test_a_list_makes_no_query_for_each_customer(support, page):
    def count_queries_with(*names):
        for name in names:
            user = User.objects.create_user(name)
            answered(user)
            held(scope=f"auth.user:{user.pk} {VIEW}", sweep_after=NEVER)
        support.get(f"{LIST}{page}")  # The first request fills caches.
        with CaptureQueriesContext(connection) as queries:
            shown = text(support.get(f"{LIST}{page}"))
        assert all(f"{name} (user " in shown for name in names)
        return len(queries)

    assert count_queries_with("ann", "ben") == count_queries_with("cleo", "dan", "eve")


@pytest.mark.parametrize("method", ["get_queryset", "get_object", "has_view_permission"])
def test_a_list_does_not_name_a_customer_whom_the_admin_of_users_hides(support, alice, monkeypatch, method):
    for user in (alice, User.objects.create_user("ben")):
        held(scope=f"auth.user:{user.pk} {VIEW}")
    others = User.objects.exclude(pk=alice.pk)
    hiding = {
        "get_queryset": lambda _admin, _request: others,
        "get_object": lambda _admin, _request, pk: others.filter(pk=pk).first(),
        "has_view_permission": lambda _admin, _request, user=None: user != alice,
    }
    monkeypatch.setattr(UserAdmin, method, hiding[method])
    shown = text(support.get(LIST))
    assert ("ben (user " in shown, f"user {alice.pk}" in shown, "alice" in shown) == (True, True, False)
