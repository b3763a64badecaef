"""The log names a view whose credentials are stored in clear text."""

import gzip
from collections import Counter

import pytest
from django.http import JsonResponse

from django_idempotency import BodyCodec
from django_idempotency.http.special_cases import secrets
from django_idempotency.notices import noticed

from .site import Handling
from .ways import function, viewset

pytestmark = [pytest.mark.usefixtures("committed"), pytest.mark.wide]

TOKEN = "9944b09199c62bcf9418ad846dd0e4bb"


@pytest.fixture
def warned(caplog, monkeypatch):
    monkeypatch.setattr(secrets, "_seen", Counter())
    monkeypatch.setattr(secrets, "_next_sample", Counter())
    monkeypatch.setattr(noticed, "receivers", [])
    return lambda: [message for message in caplog.messages if "clear text" in message]


def returning(data, status=201):
    return Handling(lambda call: JsonResponse(data, status=status))


def send(site, numbers):
    for number in numbers:
        assert site.send(key=f"key-{number}").status_code == 201


@pytest.mark.parametrize("way", [function, viewset])
def test_a_stored_token_is_logged_once_without_its_value(site, warned, caplog, way, mode):
    site.add(way(returning({"token": TOKEN}), {"mode": mode, "endpoint": "shop.tokens"}))
    send(site, range(2))
    [message] = warned()
    assert message.startswith("shop.tokens:")
    assert "'token'" in message
    assert TOKEN not in caplog.text


@pytest.mark.parametrize(
    "policy",
    [{"warn_of_secrets": False}, {"max_response_bytes": 0}, {"body_codec": BodyCodec(gzip.compress, gzip.decompress)}],
)
def test_a_policy_can_end_the_warning_of_a_token(site, warned, policy):
    site.add(function(returning({"token": TOKEN}), policy))
    send(site, [1])
    assert warned() == []


@pytest.mark.parametrize("setting", [{"WARN_OF_SECRETS": False}, {"ENCRYPTION_KEYS": [TOKEN * 2]}])
def test_a_setting_can_end_the_warning_of_a_token(site, warned, settings, setting):
    if "ENCRYPTION_KEYS" in setting:
        pytest.importorskip("cryptography")
    settings.IDEMPOTENCY = setting
    site.add(function(returning({"token": TOKEN}), {}))
    send(site, [1])
    assert warned() == []


def test_a_token_at_the_end_of_a_large_first_response_is_found(site, warned):
    site.add(function(returning({"note": "x" * 100_000, "token": TOKEN}), {}))
    send(site, [1])
    assert len(warned()) == 1


def test_an_error_about_a_token_is_no_secret(site, warned):
    site.add(function(returning({"token": "declined"}, 402), {}))
    assert site.send().status_code == 402
    assert warned() == []


def test_after_its_first_responses_an_endpoint_is_only_sampled_for_tokens(site, warned):
    data = {}
    site.add(function(returning(data), {}))
    send(site, range(10))
    data["token"] = TOKEN
    send(site, range(10, 109))
    assert warned() == []
    send(site, [109])
    assert len(warned()) == 1


def test_a_listener_hears_of_each_response_with_a_token(site, warned):
    heard = []
    noticed.connect(lambda message, **_: heard.append(message), weak=False)
    site.add(function(returning({"token": TOKEN}), {}))
    send(site, range(12))
    assert heard == warned() * 12 != []
