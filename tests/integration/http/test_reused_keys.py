"""What a key answers to other requests: a 422 that invites no second run, and after ten of them the same to all."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest
from django.contrib.auth.models import Group
from django.db import connection
from django.http import JsonResponse
from django.test import Client
from django.urls import path

from django_idempotency import IdempotencyMode, KeyReused
from django_idempotency.claims import claim_or_replay
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.webhooks import webhook_policy

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.urls(__name__)]

RIGHT = 4711


def pay(request):
    Group.objects.create(name=f"attempt {Group.objects.count()}")
    return JsonResponse({}, status=201 if request.POST["pin"] == str(RIGHT) else 400)


MODES = [mode.value for mode in IdempotencyMode if mode is not IdempotencyMode.PHASED]
urlpatterns = [path(mode, idempotent_view(mode=IdempotencyMode(mode), scope=lambda _: "ann")(pay)) for mode in MODES]
events = webhook_policy("shop", key=lambda _: "event", verify="elsewhere")
urlpatterns.append(path("hook", idempotent_view(events)(pay)))


def send(pin, mode="atomic", **headers):
    return Client().post(f"/{mode}", {"pin": pin}, headers={"Idempotency-Key": "k", **headers})


@pytest.mark.parametrize("atomic_requests", [False, True])
@pytest.mark.parametrize("mode", MODES)
def test_after_ten_wrong_pins_the_right_one_gets_the_same_answer(mode, atomic_requests, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", atomic_requests)
    assert send(RIGHT, mode).status_code == 201
    assert [send(pin, mode).status_code for pin in range(9)] == [422] * 9
    assert send(RIGHT, mode)["Idempotent-Replayed"] == "true"
    assert send(9, mode).status_code == 422
    wrong, right = send(10, mode), send(RIGHT, mode)
    assert (wrong.status_code, right.status_code) == (410, 410)
    assert (wrong.content, dict(wrong.headers)) == (right.content, dict(right.headers))
    assert right.json()["type"].endswith("key-locked")
    # By these headers, the clients of the manual would repeat it, or take it for a refusal and make a new key.
    assert right["Content-Type"] == "application/problem+json"
    assert not {"Retry-After", "Idempotent-Replayed"} & set(right.headers)
    assert Group.objects.count() == 1


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="its transactions take turns")
@pytest.mark.parametrize("mode", ["atomic", "leased"])
@pytest.mark.wide
def test_guesses_that_have_all_read_the_record_share_the_last_422s(mode, monkeypatch):
    send(RIGHT, mode)
    for pin in range(8):
        send(pin, mode)
    together, check = Barrier(5, timeout=20), claim_or_replay.check_same_request
    monkeypatch.setattr(claim_or_replay, "check_same_request", lambda *args: (together.wait(), check(*args)))

    def guess(pin):
        try:
            return send(pin, mode).status_code
        finally:
            connection.close()

    with ThreadPoolExecutor(5) as pool:
        assert sorted(pool.map(guess, range(100, 105))) == [410, 410, 410, 422, 422]


@pytest.mark.wide
def test_a_record_that_was_swept_allows_no_more_guesses_than_another():
    send(RIGHT)
    IdempotencyKey.objects.update(sweeps=7)
    assert [send(pin).status_code for pin in range(11)] == [422] * 10 + [410]


@pytest.mark.wide
def test_a_locked_key_tells_the_sender_of_a_form_to_check_first():
    for pin in (RIGHT, *range(10)):
        send(pin)
    assert "may or may not have been processed" in send(RIGHT, Accept="text/html").text


@pytest.mark.wide
def test_corrections_do_not_lock_a_key():
    assert [send(pin).status_code for pin in (*range(12), RIGHT, RIGHT)] == [400] * 12 + [201, 201]


@pytest.mark.wide
def test_a_locked_refusal_cannot_be_corrected(settings):
    settings.ALLOWED_HOSTS = ["*"]
    send(0)
    assert [send(pin, Host="other.test").status_code for pin in range(10)] == [422] * 10
    assert [send(pin).status_code for pin in (0, RIGHT)] == [410, 410]


@once(key=lambda amount: "k")
def book(amount):
    return amount


@pytest.mark.wide
def test_calls_of_a_function_with_other_arguments_do_not_lock_its_key():
    book(100)
    for amount in range(12):
        with pytest.raises(KeyReused):
            book(amount)
    assert book(100) == 100


@pytest.mark.wide
def test_deliveries_at_another_url_do_not_lock_a_webhook():
    statuses = [send(RIGHT, f"hook?shop={shop}").status_code for shop in [1, *[2] * 12, 1]]
    assert statuses == [201, *[422] * 12, 201]


@pytest.mark.wide
def test_a_retry_at_another_host_is_told_of_the_host_and_to_keep_its_key(settings):
    settings.ALLOWED_HOSTS = ["*"]
    send(RIGHT, Host="api.test")
    refused = send(RIGHT, Host="fallback.test")
    assert refused.status_code == 422
    assert "another host" in refused.json()["detail"]
    assert "must keep its key" in refused.json()["detail"]


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="its transactions take turns")
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.wide
def test_a_mismatch_with_a_refusal_that_is_corrected_meanwhile_may_be_retried(mode, monkeypatch, settings):
    settings.ALLOWED_HOSTS = ["*"]
    count = claim_or_replay._count_mismatch

    def correct():
        try:
            return send(RIGHT, mode).status_code
        finally:
            connection.close()

    def count_late(*args):
        monkeypatch.undo()
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(correct).result() == 201
        count(*args)

    assert send(1, mode).status_code == 400
    monkeypatch.setattr(claim_or_replay, "_count_mismatch", count_late)
    late = send(2, mode, Host="other.test")  # From another host, it is no correction.
    assert (late.status_code, "Retry-After" in late) == (409, True)
    assert send(2, mode, Host="other.test").status_code == 422
