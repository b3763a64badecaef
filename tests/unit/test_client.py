"""``keyed()``: the arguments that make httpx repeat a request under one key."""

from __future__ import annotations

from uuid import UUID

import httpx
import pytest
import requests
from httpx_retries import retry_request

from django_idempotency.client import keyed
from django_idempotency.core.errors import MalformedKey
from tests.support.recipes import run_recipe

KEY = UUID("c4ca4238-a0b9-4382-8dcc-509a6f75849b")


@pytest.fixture
def waits(monkeypatch):
    waits = []
    monkeypatch.setattr("time.sleep", waits.append)
    monkeypatch.setattr("time.monotonic", lambda: sum(waits))
    return waits


def send(*answers, **arguments):
    """Send a POST to a server that answers like this. Return the last answer, and the key of each attempt."""
    keys, left = [], iter(answers)

    def answer(request):
        keys.append(request.headers.get("Idempotency-Key"))
        answer = next(left)
        if isinstance(answer, Exception):
            raise answer
        return answer

    with httpx.Client(transport=httpx.MockTransport(answer)) as client:
        return retry_request(client, "POST", "https://api.example.com/", json={}, **arguments), keys


def test_a_request_is_repeated_under_its_key_when_the_server_says(waits):
    in_progress = httpx.Response(409, headers={"Retry-After": "7"})
    response, keys = send(httpx.ReadTimeout("silence"), in_progress, httpx.Response(201), **keyed(KEY))
    assert (response.status_code, keys) == (201, [str(KEY)] * 3)
    assert waits[1:] == [7]


@pytest.mark.parametrize("status", [400, 402, 403, 409, 410, 422])
def test_an_answer_that_a_repetition_does_not_change_is_the_last(waits, status):
    response, keys = send(httpx.Response(status), **keyed(KEY))
    assert (response.status_code, len(keys)) == (status, 1)


def test_without_a_key_nothing_is_repeated(waits):
    response, keys = send(httpx.Response(503))
    assert (response.status_code, keys) == (503, [None])


def test_what_is_no_key_is_refused_before_it_is_sent():
    """As text, the key of a row that was never filled would be "None", and the same for all."""
    with pytest.raises(TypeError, match="NoneType"):
        keyed(None)
    with pytest.raises(MalformedKey):
        keyed("")
    with pytest.raises(MalformedKey, match="missing value"):
        keyed(str(None))


def assert_backs_off_for_two_minutes(waits):
    assert sum(waits) == pytest.approx(120)
    assert all(4 <= each <= 8 for each in waits[3:-1])
    assert len(set(waits[3:-1])) > 1


def test_httpx_backs_off_with_jitter_until_the_deadline(waits):
    response, _ = send(*(httpx.Response(503, headers={"Retry-After": "1"}) for _ in range(50)), **keyed(KEY))
    assert response.status_code == 503
    assert_backs_off_for_two_minutes(waits)


def test_the_recipe_for_requests_backs_off_with_jitter_until_the_deadline(waits):
    recipe, outage = run_recipe("clients.md", "import requests\n"), requests.Response()
    outage.status_code, outage.headers["Retry-After"] = 503, "1"
    recipe.session.send = lambda *_, **__: outage
    assert recipe.post("http://127.0.0.1/", {}, KEY) is outage
    assert_backs_off_for_two_minutes(waits)


def test_each_use_of_the_same_arguments_has_its_own_deadline(waits):
    arguments = keyed(KEY, deadline=30)
    for _ in range(2):
        send(httpx.Response(429, headers={"Retry-After": "900"}), httpx.Response(429), **arguments)
    assert waits == [30, 30]


def test_the_key_joins_the_headers_of_the_caller():
    arguments = keyed("k", headers={"X-Tenant": "7", "idempotency-key": "other"})
    assert arguments["headers"] == {"X-Tenant": "7", "Idempotency-Key": "k"}


def test_a_500_is_repeated_unless_it_is_a_problem_without_retry_after(waits):
    final = httpx.Response(500, headers={"Content-Type": "application/problem+json"})
    response, keys = send(httpx.Response(500), final, **keyed(KEY))
    assert (response, len(keys)) == (final, 2)
