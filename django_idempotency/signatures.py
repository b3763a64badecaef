"""Values for the ``verify`` of a policy, which check the signatures of webhooks. They also sign, for tests."""

from __future__ import annotations

import hmac
import time
from abc import ABC, abstractmethod
from base64 import b64encode
from collections.abc import Mapping
from datetime import datetime, timezone
from importlib.util import find_spec
from typing import Any
from uuid import uuid4

from django.utils.crypto import constant_time_compare
from django.utils.datastructures import CaseInsensitiveMapping
from django.utils.encoding import force_bytes

from .core.policy import PolicyError

__all__ = ["GitHubSignature", "ShopifySignature", "StandardWebhooksSignature", "StripeSignature"]


class _Signature(ABC):
    """Accepts a request that one of the secrets has signed. Its repr does not show them."""

    def __init__(self, *secrets: str) -> None:
        self._secrets = secrets
        del secrets  # The report of an error below would show the variable.
        if not self._secrets or not all(isinstance(each, str) and each.strip() for each in self._secrets):
            raise PolicyError(
                f"{type(self).__name__} needs one or more secrets, each a non-empty string and an argument of its own. "
                "Anybody could sign with an empty secret. Check that the setting or environment variable has a value."
            )
        self._validate()

    def __call__(self, request: Any) -> bool:
        body, headers = force_bytes(request.body), request.headers
        return any(self._is_signed_with(secret, body, headers) for secret in self._secrets)

    def sign(self, body: str | bytes, headers: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return ``headers`` and those with which the provider would sign ``body`` now, using the first secret."""
        given = CaseInsensitiveMapping(headers or {})
        return dict(CaseInsensitiveMapping({**given, **self._sign_with(self._secrets[0], force_bytes(body), given)}))

    def _validate(self) -> None:  # noqa: B027 - Most providers take any secret, and need no library.
        """:raises PolicyError: no request could be verified."""

    def _is_signed_with(self, secret: str, body: bytes, headers: Mapping[str, str]) -> bool:
        expected = self._sign_with(secret, body, headers)
        return all(constant_time_compare(value, headers.get(name, "")) for name, value in expected.items())

    @abstractmethod
    def _sign_with(self, secret: str, body: bytes, headers: Mapping[str, str]) -> dict[str, str]:
        """Return the headers of the signature."""


class GitHubSignature(_Signature):
    """Checks ``X-Hub-Signature-256``, which signs the body."""

    def _sign_with(self, secret: str, body: bytes, headers: Mapping[str, str]) -> dict[str, str]:  # noqa: ARG002
        return {"X-Hub-Signature-256": "sha256=" + hmac.digest(secret.encode(), body, "sha256").hex()}


class ShopifySignature(_Signature):
    """Checks ``X-Shopify-Hmac-SHA256``, which signs the body."""

    def _sign_with(self, secret: str, body: bytes, headers: Mapping[str, str]) -> dict[str, str]:  # noqa: ARG002
        return {"X-Shopify-Hmac-SHA256": b64encode(hmac.digest(secret.encode(), body, "sha256")).decode()}


class StripeSignature(_Signature):
    """Checks ``Stripe-Signature``, which signs the body and is valid for five minutes (extra ``stripe``)."""

    def _validate(self) -> None:
        _require_package("stripe", extra="stripe")

    def _is_signed_with(self, secret: str, body: bytes, headers: Mapping[str, str]) -> bool:
        from stripe import SignatureVerificationError, Webhook, WebhookSignature

        header = headers.get("Stripe-Signature", "")
        if not header.isascii():  # The SDK would raise a TypeError.
            return False
        try:
            WebhookSignature.verify_header(body.decode(), header, secret, Webhook.DEFAULT_TOLERANCE)
        except (SignatureVerificationError, UnicodeError):
            return False  # The message is not logged, because it can quote the end of the secret.
        return True

    def _sign_with(self, secret: str, body: bytes, headers: Mapping[str, str]) -> dict[str, str]:  # noqa: ARG002
        # Older versions of the SDK, such as 15.0, have no public function that signs.
        now = int(time.time())
        digest = hmac.digest(secret.encode(), f"{now}.".encode() + body, "sha256")
        return {"Stripe-Signature": f"t={now},v1={digest.hex()}"}


class StandardWebhooksSignature(_Signature):
    """Checks ``webhook-signature``, which signs id and body and is valid for five minutes (``standard-webhooks``)."""

    def _validate(self) -> None:
        _require_package("standardwebhooks", extra="standard-webhooks")
        if not all(map(_is_standard_secret, self._secrets)):
            raise PolicyError('A secret of Standard Webhooks is "whsec_" followed by Base64. Copy all of it.')

    def _is_signed_with(self, secret: str, body: bytes, headers: Mapping[str, str]) -> bool:
        from standardwebhooks import Webhook, WebhookVerificationError

        try:
            Webhook(secret).verify(body, dict(headers), json_parse=False)
        except (WebhookVerificationError, ValueError):
            return False
        return True

    def _sign_with(self, secret: str, body: bytes, headers: Mapping[str, str]) -> dict[str, str]:
        from standardwebhooks import Webhook

        event, now = headers.get("webhook-id") or f"msg_{uuid4().hex}", datetime.now(timezone.utc)
        signature = Webhook(secret).sign(event, now, body)
        return {"webhook-id": event, "webhook-timestamp": str(int(now.timestamp())), "webhook-signature": signature}


def _is_standard_secret(secret: str) -> bool:
    from standardwebhooks import Webhook

    try:
        Webhook(secret)
    except Exception:  # noqa: BLE001 - The library does not export its error for an empty secret.
        return False
    return not secret.startswith("whpk_")  # The library would take a public key for a shared secret.


def _require_package(package: str, *, extra: str) -> None:
    if find_spec(package) is None:
        raise PolicyError(f'This signature needs the package {package}. Install the extra "{extra}".')
