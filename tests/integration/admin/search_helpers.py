"""Records to search for in the admin, and the text of what it finds."""

import re
from datetime import timedelta
from html import unescape

from django.utils import timezone

from django_idempotency.core.keys_and_ids import record_id
from tests.support.databases.records import claim

LIST = "/admin/django_idempotency/idempotencykey/"
VIEW = "example_project.payments.views.CardPaymentViewSet:create:POST"
KEY = "2fdacd49-7b2b-4c6f-9a56-000000000001"


def answered(user, *, key=KEY, endpoint=VIEW, status=201, **changes):
    now, scope = timezone.now(), f"auth.user:{user.pk} {endpoint}"
    values = {
        "id": record_id(scope, key), "scope": scope, "key": key, "state": "sealed", "lease_expires_at": None,
        "sealed_at": now, "expires_at": now + timedelta(hours=20), "response_status": status, "response_headers": [],
        "response_body": b"{}",
    }  # fmt: skip
    return claim(**(values | changes))


def find(client, key, customer=""):
    return client.get(f"{LIST}find/", {"customer": customer, "key": key})


def text(response):
    assert response.status_code == 200
    return re.sub(r"\s+", " ", unescape(re.sub(r"<[^>]+>", " ", response.content.decode())))


def page_of(key):
    return f"{LIST}{key.pk}/change/"
