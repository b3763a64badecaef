"""REQUIRE_UUID."""

from uuid import uuid4

import pytest
from django.http import HttpResponse

from django_idempotency import IdempotencyPolicy
from django_idempotency.conf import current
from django_idempotency.http import idempotent_view
from django_idempotency.http.openapi import PROBLEM, with_contract
from django_idempotency.webhooks import webhook_policy
from tests.acceptance.scenarios.site import Handling
from tests.acceptance.scenarios.ways import Reply, every_framework

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.fixture(autouse=True)
def require_uuid(site, settings):
    settings.IDEMPOTENCY = {**settings.IDEMPOTENCY, "REQUIRE_UUID": True}


@every_framework
def test_a_counter_or_a_timestamp_gets_a_400_that_asks_for_a_uuid(site, way):
    site.add(way(Handling(lambda call: Reply()), {}))
    for key in ("1", "1798915200000"):
        response = site.send(key)
        assert (response.status_code, "no UUID" in response.json()["detail"]) == (400, True)
    assert [site.send(key).status_code for key in (str(uuid4()).upper(), f'"{uuid4()}"')] == [201, 201]


def test_a_webhook_needs_no_uuid(rf):
    policy = webhook_policy("acme", endpoint="events", verify="elsewhere")
    view = idempotent_view(policy)(lambda request: HttpResponse())
    assert view(rf.post("/", headers={"Idempotency-Key": "evt_1"})).status_code == 200


def test_openapi_shows_the_format_uuid():
    (header,) = with_contract({}, current().resolve(IdempotencyPolicy()), PROBLEM)["parameters"]
    assert header["schema"] == {"type": "string", "format": "uuid"}
