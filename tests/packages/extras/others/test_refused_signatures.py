"""The log says why a signature is refused. It quotes neither secret nor request, and the sender learns nothing."""

import hmac
import logging
import time
from base64 import b64decode, b64encode
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import Group
from django.core.exceptions import PermissionDenied

from django_idempotency.core.errors import InvalidSignature
from django_idempotency.core.policy import PolicyError
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_header
from django_idempotency.notices import noticed
from django_idempotency.signatures import GitHubSignature, ShopifySignature, StandardWebhooksSignature, StripeSignature
from tests.support.sites.receivers import handle, route, signed_policy

pytestmark = [pytest.mark.full, pytest.mark.django_db]

PRIVATE = "Zq7x" * 8
SECRET = f"whsec_{PRIVATE}"
BODY = '{"id": "untrusted"}'
PROVIDERS = [GitHubSignature, ShopifySignature, StandardWebhooksSignature, StripeSignature]
each_provider = pytest.mark.parametrize("cls", PROVIDERS)


def sign_as_svix(age=0):
    sent_at = int(time.time()) - age
    digest = hmac.digest(b64decode(PRIVATE), f"untrusted.{sent_at}.{BODY}".encode(), "sha256")
    return {
        "svix-id": "untrusted",
        "svix-timestamp": str(sent_at),
        "svix-signature": f"v1,{b64encode(digest).decode()}",
    }


def with_standard_names(headers):
    return {name.replace("svix", "webhook"): value for name, value in headers.items()}


def read_warnings(caplog):
    return [
        text for name, level, text in caplog.record_tuples if (name, level) == ("django_idempotency", logging.WARNING)
    ]


@pytest.fixture
def post(settings, client):
    def post(verify, headers=None, body=BODY, **fields):
        route(settings, idempotent_view(signed_policy(verify=verify, **fields))(handle))
        client.raise_request_exception = False
        return client.generic("POST", "/webhook/", body, "application/json", headers=headers)

    return post


@pytest.fixture
def refuse(post, caplog):
    """Sends a request twice, and returns the only warning."""

    def refuse(*args, status=403, **kwargs):
        caplog.clear()
        for _ in range(2):
            response = post(*args, **kwargs)
            assert response.status_code == status
        if status == 403:
            assert response.json()["detail"] == InvalidSignature.detail
        assert not Group.objects.exists()
        (warning,) = read_warnings(caplog)
        assert "events" in warning
        assert PRIVATE[-4:] not in warning
        assert "untrusted" not in warning
        return warning

    return refuse


@pytest.mark.parametrize("name", ["svix-id", "webhook-id"])
def test_a_delivery_of_svix_runs_once_under_either_name_of_its_headers(post, name):
    for headers in (sign_as_svix(), sign_as_svix(), with_standard_names(sign_as_svix())):
        assert (
            post(StandardWebhooksSignature(SECRET), headers, key=from_header(name), required=False).status_code == 200
        )
    assert Group.objects.count() == 1


@pytest.mark.parametrize("unsigned", ["svix-id", "webhook-id"])
def test_a_second_id_that_is_not_signed_is_refused(refuse, unsigned):
    headers = sign_as_svix() | with_standard_names(sign_as_svix()) | {unsigned: "another"}
    assert "headers differ" in refuse(StandardWebhooksSignature(SECRET), headers, key=from_header(unsigned))


def test_sign_uses_the_names_of_svix_for_an_id_of_svix(post):
    signature = StandardWebhooksSignature(SECRET)
    headers = signature.sign(BODY, {"svix-id": "msg_1"})
    assert headers.keys() == sign_as_svix().keys()
    assert post(signature, headers).status_code == 200


@pytest.mark.parametrize(
    ("cls", "secret", "reason"),
    [
        (StripeSignature, f"sk_test_{PRIVATE}", "API key"),
        (StripeSignature, f"we_{PRIVATE}", 'does not start with "whsec_"'),
        (StripeSignature, "${WEBHOOK_SECRET}", 'does not start with "whsec_"'),
        (StripeSignature, f"{SECRET}2", "stripe listen"),
        (StripeSignature, f"{SECRET}\n", "whitespace or quotes"),
        (StripeSignature, f'"{SECRET}"', "whitespace or quotes"),
        (StripeSignature, '""', "only quotes"),
        (GitHubSignature, f"ghp_{PRIVATE}", "API key"),
        (GitHubSignature, f" {SECRET}", "whitespace or quotes"),
        (ShopifySignature, f"shpat_{PRIVATE}", "API key"),
        (ShopifySignature, f"'{SECRET}'", "whitespace or quotes"),
        (StandardWebhooksSignature, f"re_{PRIVATE}", "API key"),
    ],
)
def test_a_slip_in_the_secret_lets_the_program_start_and_is_logged(refuse, cls, secret, reason):
    assert reason in refuse(cls(secret), cls(SECRET).sign(BODY))


def test_a_standard_secret_that_quotes_make_unreadable_is_explained_at_the_start():
    with pytest.raises(PolicyError, match="without whitespace or quotes"):
        StandardWebhooksSignature(f'"{SECRET}"')


@each_provider
def test_an_empty_or_missing_secret_is_explained_at_the_start(cls):
    for secret in ("", None):
        with pytest.raises(PolicyError, match="environment variable has a value"):
            cls(secret)


@each_provider
def test_a_missing_header_and_that_of_another_provider_are_logged(refuse, cls):
    assert "no proxy drops the header" in refuse(cls(SECRET))
    for other in PROVIDERS:
        if other is not cls:
            assert f"one for {other.__name__}" in refuse(cls(SECRET), other(SECRET).sign(BODY))


def test_a_missing_timestamp_is_logged(refuse):
    assert "id or the timestamp" in refuse(StandardWebhooksSignature(SECRET), sign_as_svix() | {"svix-timestamp": ""})


@each_provider
def test_a_changed_or_dropped_body_is_logged(refuse, cls):
    headers = cls(SECRET).sign(BODY)
    assert "changed the body" in refuse(cls(SECRET), headers, BODY.replace(" ", ""))
    assert "body is empty" in refuse(cls(SECRET), headers, "")


@pytest.mark.parametrize("age", [600, -600])
def test_the_clock_is_blamed_only_for_a_right_standard_signature(refuse, age):
    assert "clock" in refuse(StandardWebhooksSignature(SECRET), sign_as_svix(age))
    assert "does not match" in refuse(StandardWebhooksSignature(SECRET), sign_as_svix(age), "{}")


def test_the_clock_is_blamed_only_for_a_right_signature_of_stripe(refuse):
    digest = hmac.digest(SECRET.encode(), f"1000.{BODY}".encode(), "sha256")
    headers = {"Stripe-Signature": f"t=1000,v1={digest.hex()}"}
    assert "clock" in refuse(StripeSignature("whsec_new", SECRET), headers)
    assert "does not match" in refuse(StripeSignature(SECRET), headers, "{}")


@each_provider
def test_many_different_malformed_headers_cause_one_warning(post, caplog, cls):
    headers = cls(SECRET).sign(BODY)
    for name in headers:
        for value in ("ü", "v1,ü", "t=1,v1=ü", "t", "nan", "1e18", "-1e12", "9" * 5000):
            assert post(cls(SECRET), headers | {name: value}).status_code == 403
    assert len(read_warnings(caplog)) == 1


@pytest.mark.parametrize(
    ("verify", "status", "reason"),
    [
        (lambda request: None, 403, "returned None"),
        (lambda request: False, 403, "did not accept"),
        (lambda request: StripeSignature(SECRET)(request), 403, "no Stripe-Signature header"),  # noqa: PLW0108
        (lambda request: int(SECRET), 500, "raised ValueError"),
        (lambda request: SECRET + request.body, 500, "raised TypeError"),
        (lambda: True, 500, "must take the request"),
        (lambda body, header, secret: True, 500, "only argument"),
    ],
)
def test_the_refusal_of_a_verify_function_is_explained(refuse, verify, status, reason):
    assert reason in refuse(verify, status=status)


def test_a_verify_function_may_have_an_annotation_that_only_type_checkers_know(refuse):
    def verify(body: Unknown, secret):  # noqa: F821
        return True

    assert "only argument" in refuse(verify, status=500)


def consume_body(get_response):
    def middleware(request):
        request.read()
        return get_response(request)

    return middleware


def test_a_body_that_a_middleware_has_consumed_is_logged(refuse, settings):
    settings.MIDDLEWARE = [f"{__name__}.consume_body"]
    assert "was consumed" in refuse(GitHubSignature(SECRET), status=500)


def test_an_asynchronous_verify_without_a_return_is_explained(refuse):
    signature = StripeSignature(SECRET)

    async def verify(request):
        signature(request)

    assert "returned None" in refuse(verify, signature.sign(BODY))
    assert "no Stripe-Signature header" in refuse(verify)


def test_a_class_as_verify_is_explained_at_the_start():
    with pytest.raises(PolicyError, match=r"not a class. Pass StripeSignature\("):
        signed_policy(verify=StripeSignature)


def test_a_request_that_a_second_signature_accepts_causes_no_warning(post, caplog):
    first, second = StripeSignature(SECRET), GitHubSignature(SECRET)
    assert post(lambda request: first(request) or second(request), second.sign(BODY)).status_code == 200
    assert read_warnings(caplog) == []


def test_permission_denied_in_verify_causes_no_warning(post, caplog):
    assert post(Mock(side_effect=PermissionDenied)).status_code == 403
    assert read_warnings(caplog) == []


def test_the_test_kit_is_not_told_of_a_wrong_signature(refuse):
    notices = []

    def note(message, **kwargs):
        notices.append(message)

    noticed.connect(note)
    refuse(GitHubSignature(SECRET))
    noticed.disconnect(note)
    assert notices == []
