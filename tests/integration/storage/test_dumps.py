"""``dumpdata`` and ``loaddata`` of a whole project."""

import json
from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.utils import timezone

from django_idempotency.core.request_outcomes import RequestOutcome
from django_idempotency.models import IdempotencyKey, OutcomeCount
from django_idempotency.storage.base import NEVER
from tests.support.databases.records import claim, count, held

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.mark.parametrize("days", [-2, -400, 60])
def test_a_dump_loads_whole_whenever_its_records_expire(tmp_path, days):
    now, dump = timezone.now().replace(microsecond=0), tmp_path / "dump.json"
    expiry = now + timedelta(days=days)
    User.objects.create_user("alice")
    for _ in range(2):
        claim(
            state="sealed",
            lease_expires_at=None,
            sealed_at=now,
            expires_at=now + timedelta(hours=1),
            response_status=201,
            response_body=b"\xff",
        )
    undecided = held(sweep_after=NEVER)
    count(RequestOutcome.NEW, 3)
    call_command("dumpdata", output=str(dump), verbosity=0)
    rows = json.loads(dump.read_text())
    for row in rows:
        if row["fields"].get("state") == "sealed":
            row["fields"]["expires_at"] = expiry.isoformat()
    dump.write_text(json.dumps(rows))
    for model in (IdempotencyKey, OutcomeCount, User):
        model.objects.all().delete()

    call_command("loaddata", dump, verbosity=0)

    assert User.objects.get().username == "alice"
    assert [bytes(key.response_body) for key in IdempotencyKey.objects.filter(expires_at=expiry)] == [b"\xff"] * 2
    assert IdempotencyKey.objects.get(pk=undecided.pk).sweep_after == NEVER
    assert OutcomeCount.objects.get().n == 3
