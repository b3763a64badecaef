"""Sign a webhook as Stripe does."""

import hmac
import time
from base64 import b64encode

SECRET = "of the provider"


def sign_for_stripe(body, sent_at=None):
    sent_at = int(time.time()) if sent_at is None else sent_at
    digest = hmac.new(SECRET.encode(), f"{sent_at}.".encode() + body, "sha256").hexdigest()
    return {"Stripe-Signature": f"t={sent_at},v1={'0' * 64},v1={digest},v0=other"}


def sign_for_shopify(body):
    return {"X-Shopify-Hmac-SHA256": b64encode(hmac.digest(SECRET.encode(), body, "sha256")).decode()}
