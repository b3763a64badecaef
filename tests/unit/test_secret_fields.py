"""Which fields of a response count as credentials."""

import json

import pytest

from django_idempotency.core.secret_fields import find_secret_field

VALUE = "9944b09199c62bcf9418ad846dd0e4bb"


@pytest.mark.parametrize(
    ("document", "field"),
    [
        ({"id": 1, "key": "4F9DAouzURLb", "user": {"id": 1}, "allowed_ips": [], "token": VALUE}, "token"),
        ([{"token": None}, {"token": VALUE}], "token"),
        ({"data": {"login": {"accessToken": f"Bearer {VALUE}"}}}, "access_token"),
        ({"client_secret": VALUE}, "client_secret"),
        ({"initialization_token": VALUE}, "token"),
        ({"passwordResetToken": VALUE}, "token"),
        ({"totp_secret": VALUE}, "secret"),
        ({"API-Key": VALUE}, "api_key"),
        ({"refresh": "eyJhbGciOiJIUzI1NiJ9.e30.abc"}, "refresh"),
        ({"results": [{"token": VALUE}]}, "token"),
    ],
)
def test_a_credential_is_found_at_any_depth_and_in_any_spelling(document, field):
    assert find_secret_field(json.dumps(document).encode()) == field


@pytest.mark.parametrize(
    "document",
    [
        {"key": VALUE, "idempotency_key": VALUE, "public_key": VALUE},
        {"next_page_token": VALUE, "nextToken": VALUE, "continuation_token": VALUE},
        {"client_secret": f"pi_3Mtw_secret_{VALUE}"},
        {"card_token": VALUE, "device_token": VALUE, "has_password": True},
        {"pagination": {"token": VALUE}},
        {"results": [], "token": VALUE},
        {"token": None, "secret": True, "password": "", "api_key": 12345678},
        {"token": "USDC", "access": "read-only", "token_type": "bearer"},
        {"password": "********", "api_key": "sk_live_...4242", "token": "It was revoked."},
        {"note": json.dumps({"token": VALUE})},
    ],
)
def test_pagination_tokens_plain_keys_and_masks_are_no_credentials(document):
    assert find_secret_field(json.dumps(document).encode()) is None


@pytest.mark.wide
@pytest.mark.parametrize(
    ("document", "field"),
    [
        ({"recovery_codes": ["a1b2-c3d4", "e5f6-a7b8"]}, "recovery_codes"),
        ({"mfa": {"backupCodes": ["1234 5678"]}}, "recovery_codes"),
        ({"otp_backup_tokens": ["qzkwhxna"]}, "recovery_codes"),
        ({"backup_codes": [{"code": "12345678", "used": False}]}, "recovery_codes"),
        ({"data": {"type": "recovery_codes", "unused_codes": ["12345678"]}}, "recovery_codes"),
        ({"recovery_code": "a1b2-c3d4"}, "recovery_code"),
        ({"api_keys": [None, VALUE]}, "api_key"),
        ({"token": [VALUE]}, "token"),
        ({"invitation_tokens": [VALUE]}, "token"),
        ({"backup_codes": [{"token": VALUE}]}, "token"),
    ],
)
def test_recovery_codes_and_lists_of_credentials_are_found(document, field):
    assert find_secret_field(json.dumps(document).encode()) == field


@pytest.mark.wide
@pytest.mark.parametrize(
    "document",
    [
        {"country_codes": ["DE-BY-09"], "error_codes": ["card_declined"], "codes": [VALUE], "unused_codes": [VALUE]},
        {"recovery_codes": [], "backup_codes": ["********", 7], "has_backup_codes": True},
        {"recovery_codes": "enabled", "backup_codes": 10, "backup_key": "dumps/monday.sql"},
        {"type": "recovery_codes", "unused_codes": []},
        {"tokens": ["internationalization", "covid19"], "device_tokens": [VALUE]},
        {"secrets": ["S3_BUCKET_PASSWORD"], "api_keys": ["0b0e7c52-6d1c-4b8e-9a57-3f2f4c1d9e10"]},
        {"password": ["too_short", "This field is required."]},
    ],
)
def test_public_codes_and_lists_of_names_ids_or_words_are_no_credentials(document):
    assert find_secret_field(json.dumps(document).encode()) is None


@pytest.mark.parametrize("body", [b"<p>token</p>", b"\xff\xfe\x00", b"[" * 100_000], ids=["page", "binary", "deep"])
def test_a_body_that_is_not_json_has_no_secret_field(body):
    assert find_secret_field(body) is None
