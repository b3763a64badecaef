"""The admin and ``show`` list the other requests of a caller, mark three facts, and guess no purpose."""

import json
from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.utils import timezone

from django_idempotency.admin import key_pages
from django_idempotency.admin.key_admin import IdempotencyKeyAdmin
from django_idempotency.core.fingerprint import SCHEME_OF_TOMBSTONES
from django_idempotency.core.headers import DECLINED, GIVEN_UP
from django_idempotency.operations.derivation import derive_key
from django_idempotency.storage.base import NEVER
from django_idempotency.urls.discovery.endpoints import find_webhook_endpoints
from tests.integration.admin.search_helpers import LIST, VIEW, answered, find, page_of, text
from tests.support.databases.records import held

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

SAME = b"s" * 32
PAYMENT = "payments.card_payment"
REFUND = "shop.views.refund:POST"
EQUAL, NO_ANSWER, LATER = "the same content under another key", "no answer", "a later request that was not refused"
DECLINED_FORM = {"status": 302, "operation": PAYMENT, "response_headers": [DECLINED]}


def read_marks(page):
    return {row["url"]: row["marks"] for row in page.context["others"]}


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
        assert "It went through" not in text(page)


def test_two_payments_with_different_card_tokens_lead_to_each_other_with_the_time_between_them(support, alice, capsys):
    now = timezone.now()
    first = answered(alice, key="first", claimed_at=now - timedelta(seconds=5), operation=PAYMENT)
    second = answered(alice, key="second", claimed_at=now, operation=PAYMENT)
    for key, other, gap in ((first, second, "5 s later"), (second, first, "5 s earlier")):
        page = support.get(page_of(key))
        assert page_of(other) in page.content.decode()
        assert gap in text(page)
        assert page.context["verdict"].tone == "good"
        assert "1 other request is recorded within 30 minutes" in text(page)
        assert "can be meant" not in text(page), "they may have meant both"
        assert EQUAL not in text(page)
    call_command("idempotency", "show", "first")
    assert "second, 5 s later: went through (201)" in capsys.readouterr().out
    call_command("idempotency", "show", "first", "--json")
    (shown,) = json.loads(capsys.readouterr().out)["databases"][0]["records"]
    assert (shown["close_in_time"], shown["same_request"]) == ([str(second.pk)], [])


def test_the_success_of_an_operation_does_not_say_that_something_was_paid(support, alice):
    verdict = support.get(page_of(answered(alice, operation="parcels.buy_label"))).context["verdict"]
    assert verdict.title == "This request ran once"
    assert "pay" not in f"{verdict.tell} {verdict.advice}"


def test_on_the_next_day_the_list_has_times_that_can_be_compared(support, alice, capsys):
    start = timezone.now().replace(hour=0, minute=10, second=0) - timedelta(days=1)
    for seconds in (0, 5, 1505):
        answered(alice, key=f"after-{seconds}", claimed_at=start + timedelta(seconds=seconds), operation=PAYMENT)
    call_command("idempotency", "show", "--customer", "alice")
    for shown in (text(find(support, "", "alice")), capsys.readouterr().out):
        assert all(each in shown for each in ("00:10:00", "00:10:05", "00:35:05"))


def test_the_list_has_close_requests_of_any_endpoint_and_distant_ones_that_are_equal_or_open(support, alice, capsys):
    key = answered(alice, fingerprint=SAME)
    distant = {"claimed_at": after(key, minutes=-31)}
    expected = {
        answered(alice, key="close", endpoint=REFUND, claimed_at=after(key, minutes=29)): [],
        answered(alice, key="failed", endpoint=REFUND, status=500): [NO_ANSWER],
        answered(alice, key="equal", fingerprint=SAME, **distant): [EQUAL],
        answered(alice, key="equal and refused", fingerprint=SAME, status=409, **distant): [],
        answered(alice, key="error", status=503, **distant): [NO_ANSWER],
        answered(alice, key="released", status=1000, **distant): [NO_ANSWER],
        held(scope=key.scope, **distant): [NO_ANSWER],
    }
    answered(alice, key="distant", **distant)
    answered(alice, key="distant error elsewhere", endpoint=REFUND, status=500, **distant)
    answered(alice, endpoint="shop.bill:RUN")
    answered(User.objects.create_user("bob", id=int(f"{alice.pk}0")), fingerprint=SAME)
    page = support.get(page_of(key))
    assert read_marks(page) == {page_of(other): marks for other, marks in expected.items()}
    assert (page.context["close"], len(page.context["marked"])) == (2, 5)
    for arguments in ([str(key.pk)], ["--customer", "alice"]):
        call_command("idempotency", "show", *arguments, "--json")
        records = json.loads(capsys.readouterr().out)["databases"][0]["records"]
        (shown,) = (each for each in records if each["id"] == str(key.pk))
        assert len(shown["same_request"]) == 2
        assert {*shown["same_request"], *shown["close_in_time"]} == {str(other.pk) for other in expected}


@pytest.mark.parametrize("name", ["everybody", "everyone"])
def test_a_shared_scope_stays_at_its_endpoint(support, alice, name):
    key, other = (answered(alice, key=each, scope=f"{name} {VIEW}") for each in "ab")
    answered(alice, key="c", scope=f"{name} {REFUND}")
    page = support.get(page_of(key))
    assert (list(read_marks(page)), "of any customer" in text(page)) == ([page_of(other)], True)


def test_of_many_requests_the_equal_one_and_the_nearest_are_listed_and_all_are_counted(support, alice):
    key = answered(alice, fingerprint=SAME, operation=PAYMENT)
    equal = answered(alice, key="equal", fingerprint=SAME, claimed_at=after(key, hours=-3))
    others = [answered(alice, key=f"k{n}", claimed_at=after(key, seconds=n)) for n in range(1, 121)]
    page = support.get(page_of(key))
    assert list(read_marks(page)) == [page_of(each) for each in (equal, *others[:9])]
    assert "120 other requests" in text(page)


@pytest.mark.parametrize(
    "refusal",
    [
        {"status": 409},
        {"status": 402},
        {"status": 402, "operation": PAYMENT, "response_headers": [[GIVEN_UP, "it was down"]]},
        DECLINED_FORM,
    ],
    ids=["refused", "declined", "given up", "declined form"],
)
def test_a_refusal_marks_a_later_request_that_was_not_refused_even_behind_many_that_were(support, alice, refusal):
    key = answered(alice, **refusal)
    answered(alice, key="earlier", endpoint=REFUND, claimed_at=after(key, seconds=-1))
    for n in range(1, 13):
        answered(alice, key=f"k{n}", claimed_at=after(key, seconds=n), **refusal)
    assert support.get(page_of(key)).context["marked"] == []
    paid = answered(alice, key="paid", endpoint=REFUND, claimed_at=after(key, minutes=5))
    page = support.get(page_of(key))
    assert [(row["url"], row["marks"]) for row in page.context["marked"]] == [(page_of(paid), [LATER])]
    assert (page.context["verdict"].tone, "don't try again yet" in text(page)) == ("open", True)


def test_a_customer_who_has_just_paid_is_not_told_to_pay_again_after_the_decline_of_a_repeat(support, alice):
    key = answered(alice, status=402)
    paid = answered(alice, key="paid", claimed_at=after(key, seconds=-5))
    page = support.get(page_of(key))
    assert [row["url"] for row in page.context["marked"]] == [page_of(paid)]
    assert (page.context["verdict"].tone, "don't try again yet" in text(page)) == ("open", True)


def test_a_form_whose_call_was_declined_may_have_succeeded_without_it(support, alice):
    verdict = support.get(page_of(answered(alice, **DECLINED_FORM))).context["verdict"]
    assert (verdict.tone, "declined" in verdict.title, "start" in str(verdict.tell)) == ("open", True, False)


def test_a_request_that_a_subclass_hides_is_not_described_but_keeps_the_page_from_being_green(
    support, alice, monkeypatch
):
    key, hidden = answered(alice), answered(alice, endpoint="shop.views.secret_loan:POST", status=500)
    get_queryset = IdempotencyKeyAdmin.get_queryset
    monkeypatch.setattr(IdempotencyKeyAdmin, "get_queryset", lambda *given: get_queryset(*given).exclude(pk=hidden.pk))
    page = support.get(page_of(key))
    assert ("Secret loan" in page.text, str(hidden.pk) in page.text) == (False, False)
    assert page.context["verdict"].tone == "open"


def test_a_new_key_after_a_decline_needs_no_refund_and_the_customer_is_not_told_to_pay_again(support, alice):
    declined, paid = (text(support.get(page_of(key))) for key in pay_twice(alice, first_status=402))
    assert "This request ran once" in paid
    assert "can be meant" not in paid + declined
    assert "don't try again yet" in declined


def test_a_customer_whose_second_card_has_paid_is_not_told_to_try_again(support, alice):
    declined = answered(alice, key="first card", status=402, operation=PAYMENT)
    answered(alice, key="second card", operation=PAYMENT)
    page = text(support.get(page_of(declined)))
    assert "Declined" in page
    assert "To try again" not in page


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
        assert (page.context["others"], "other request" in text(page)) == ([], False), changes
    assert EQUAL not in text(find(support, "", "alice"))


def test_converted_records_are_not_equal_by_their_fingerprints(support, alice):
    first, second = pay_twice(alice, fingerprint_scheme=SCHEME_OF_TOMBSTONES)
    assert read_marks(support.get(page_of(first))) == {page_of(second): []}


def test_a_search_that_ran_out_of_time_names_the_index_and_gives_no_verdict(support, alice, monkeypatch, capsys):
    first, _second = pay_twice(alice)
    monkeypatch.setattr(key_pages, "GLANCE", 0)
    page = support.get(page_of(first))
    assert ("ran out of time" in text(page), "idempotency_key_callers" in text(page)) == (True, True)
    assert "It went through" not in text(page)
    assert page.context["verdict"].tone == "open"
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
