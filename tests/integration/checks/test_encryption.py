"""``status`` and ``check`` name an encryption key that was removed too early."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.core.management import CommandError, call_command
from django.core.management.base import SystemCheckError
from django.utils.timezone import now

from django_idempotency.check_ids import short_id
from django_idempotency.checks import encryption
from django_idempotency.checks.registered import check_databases
from django_idempotency.core.encryption_keys import EncryptionKey
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.operations import operation
from django_idempotency.storage.encryption import encrypt
from tests.support.payments.workshops import run_once

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("no_operations")]

OLD, NEW = "o" * 32, "n" * 32


@pytest.fixture(autouse=True)
def deploy(settings):
    def deploy(*keys):
        settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"ENCRYPTION_KEYS": keys or None}

    deploy(OLD)
    return deploy


def seal(meanwhile=dict, key="k"):
    once(key=lambda: key, name="tests.encrypted")(lambda: meanwhile() or "result")()


def interrupt(meanwhile=dict):
    @operation("tests.interrupted")
    def pay(op):
        op.phase("reserve", meanwhile)
        raise OSError

    with pytest.raises(OutcomeUnknown):
        run_once(pay, scope="acme", key="k", parameters={})


def stage():
    StagedTask.objects.create(id=uuid4(), message=encrypt(b"{}", bound_to="it"), staged_at=now(), due_at=now())


def missing():
    said = " ".join(each.msg for each in check_databases(databases=["default"]) if short_id(each) == "W074")
    return [key for key in (OLD, NEW) if EncryptionKey(key).id.hex() in said] or said


@pytest.mark.parametrize("store", [seal, interrupt, stage])
def test_status_names_a_removed_key_until_it_is_put_back(deploy, store, capsys):
    store()
    deploy(NEW)
    with pytest.raises(CommandError, match="Needs attention"):
        call_command("idempotency", "status")
    assert EncryptionKey(OLD).id.hex() in capsys.readouterr().out
    deploy(NEW, OLD)
    assert not missing()


@pytest.mark.parametrize("store", [seal, interrupt])
def test_a_record_that_was_continued_after_a_rotation_needs_both_keys(deploy, store):
    store(lambda: deploy(NEW, OLD))
    deploy()
    assert missing() == [OLD, NEW]


def test_new_and_expired_records_need_no_former_key(deploy):
    seal(key="expired")
    IdempotencyKey.objects.update(expires_at=now() - timedelta(milliseconds=10))
    deploy()
    for store in (seal, interrupt, stage):
        store()
    assert not missing()


def test_the_check_for_a_deployment_reads_the_records_outside_the_sample(deploy, monkeypatch):
    for key in (OLD, NEW):
        deploy(key)
        seal(key=key)
    deploy("x" * 32)
    monkeypatch.setattr(encryption, "_SAMPLE", 1)
    assert len(missing()) == 1
    with pytest.raises(SystemCheckError) as raised:
        call_command("check", "--deploy", tags=["database"], databases=["default"])
    assert str(raised.value).count("W074") == 2
