"""The log tells of a returned response for which the key rolls writes back, and of nothing else."""

import contextlib
import gc
import weakref

import pytest
from django import forms
from django.contrib.auth import authenticate
from django.contrib.auth.models import Group
from django.contrib.auth.signals import user_login_failed
from django.core.cache import cache
from django.core.management import call_command
from django.db import IntegrityError, OperationalError, connection, transaction
from django.db.models.functions import Upper
from django.template.response import TemplateResponse
from django.test.utils import CaptureQueriesContext
from rest_framework.exceptions import ValidationError

from django_idempotency import Decision, IdempotencyMode, OutcomeRules
from django_idempotency.claims.claim import find_current_claim
from django_idempotency.functions import once
from example_project.payments.models import Transfer

from .site import Handling, assert_replays, effect, rows
from .ways import WAYS, Reply, every_framework, function, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


def warnings(caplog):
    return [message for message in caplog.messages if "rolled the view's writes back" in message]


def imports_two_rows(status=400):
    def handle(call):
        effect()
        effect()
        return Reply(status, {"created": 2})

    return Handling(handle)


def test_an_import_that_returns_400_is_warned_of_once_in_each_kind_of_view(site, mode, case, caplog):
    for name, way in WAYS.items():
        with case(name):
            caplog.clear()
            site.add(way(imports_two_rows(), {"mode": mode, "endpoint": name}))
            assert [site.send(key).status_code for key in ("one", "two")] == [400, 400]
            assert rows() == 0
            (warning,) = warnings(caplog)
            assert name in warning
            assert Transfer._meta.db_table in warning
            assert "by_status={400: Decision.SEAL}" in warning
            assert connection.execute_wrappers == []


@every_framework
@pytest.mark.parametrize("status", [400, 503])
def test_the_advised_rule_keeps_the_writes_and_ends_the_warning(site, way, mode, status, caplog):
    site.add(way(imports_two_rows(status), {"mode": mode, "outcomes": OutcomeRules(by_status={status: Decision.SEAL})}))
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, rows(), warnings(caplog)) == (status, 2, [])


def test_the_advice_to_record_a_returned_5xx_is_cautious(site, caplog):
    site.add(viewset(imports_two_rows(503), {}))
    site.send()
    (warning,) = warnings(caplog)
    assert "Only if it is the same without a key" in warning
    assert "by_status={503: Decision.SEAL}" in warning


def test_a_view_is_warned_of_once_whatever_its_statuses(site, caplog):
    site.add(viewset(Handling(imports_two_rows(400), imports_two_rows(403)), {}))
    assert [site.send().status_code, site.send().status_code] == [400, 403]
    assert len(warnings(caplog)) == 1


def test_undone_writes_are_warned_of_with_atomic_requests(site, mode, in_atomic_requests, caplog):
    in_atomic_requests()
    site.add(viewset(imports_two_rows(), {"mode": mode, "required": False}))
    site.send(key=None)
    assert (rows(), warnings(caplog)) == (2, [])
    site.send()
    assert (rows(), len(warnings(caplog))) == (2, 1)


def test_a_form_with_errors_is_warned_of_only_on_the_databases_that_undo_its_write(site, templates, caplog):
    class Pin(forms.Form):
        pin = forms.IntegerField()

    def handle(call):
        effect("a wrong PIN")
        form = Pin(call.request.POST)
        form.is_valid()
        return TemplateResponse(call.request, "pin.html", {"form": form})

    templates["pin.html"] = "{{ form.errors }}"
    site.add(function(Handling(handle), {}))
    response = site.send(body=b"pin=none", content_type="application/x-www-form-urlencoded")
    assert response.status_code == 200
    if connection.vendor == "postgresql":
        assert (rows(), warnings(caplog)) == (1, [])
    else:
        (warning,) = warnings(caplog)
        assert rows() == 0
        assert "by_status={400: Decision.SEAL}" in warning


def update_a_row():
    Group.objects.update(name="renamed")


def replace_rows():
    Group.objects.all().delete()
    Group.objects.create(name="new")


def delete_a_row():
    Group.objects.all().delete()


def write_raw_sql():
    with connection.cursor() as cursor:
        cursor.execute("\n  insert into auth_group (name) values ('raw')")


def write_and_undo_a_later_write():
    with transaction.atomic():
        effect()
    undo_by_a_block()


def write_and_catch_a_bad_value():
    effect()
    with contextlib.suppress(ValueError):
        Group(id="many", name="new").save(force_insert=True)


def write_and_catch_a_failed_raw_statement():
    effect()
    with contextlib.suppress(IntegrityError), connection.cursor() as cursor:
        cursor.execute("INSERT INTO auth_group (name) VALUES ('staff')")


def save_an_expression():
    group = Group.objects.get()
    group.name = Upper("name")
    group.save()


def write_and_read_often():
    effect()
    for _ in range(120):
        Group.objects.exists()


def undo_many_writes_by_a_block():
    with contextlib.suppress(LookupError), transaction.atomic():
        for _ in range(120):
            effect()
        raise LookupError


def lock_a_row():
    with transaction.atomic():
        Group.objects.select_for_update().get()


def match_no_row():
    Group.objects.filter(name="nobody").update(name="renamed")
    Transfer.objects.all().delete()


def insert_what_exists():
    Group.objects.get_or_create(name="staff")
    Group.objects.bulk_create([Group(name="staff")], ignore_conflicts=True)


def undo_by_a_block():
    with contextlib.suppress(LookupError), transaction.atomic():
        with transaction.atomic():
            effect()
        raise LookupError


def undo_by_set_rollback_in_a_block():
    with transaction.atomic():
        effect()
        transaction.set_rollback(True)


def undo_by_set_rollback():
    effect()
    transaction.set_rollback(True)


def undo_by_a_savepoint():
    with transaction.atomic():
        savepoint = connection.savepoint()
        effect()
        transaction.savepoint_rollback(savepoint)


def undo_by_deleting():
    effect().delete()


def catch_a_violation_outside_its_block():
    with contextlib.suppress(IntegrityError), transaction.atomic():
        effect()
        Group.objects.create(name="staff")


def catch_a_violation_in_a_later_batch():
    with contextlib.suppress(IntegrityError):
        Group.objects.bulk_create([Group(name="new"), Group(name="staff")], batch_size=1)


def raise_an_error():
    effect()
    raise ValidationError("no")


@once(key="{name}")
def look_up(*, name):
    return name


def call_a_function_under_once():
    look_up(name="ann")


def refuse_after(site, mode, work):
    def handle(call):
        work()
        return Reply(400)

    Group.objects.create(name="staff")
    site.add(viewset(Handling(handle), {"mode": mode}))
    assert site.send().status_code == 400


@pytest.mark.parametrize(
    "work",
    [
        update_a_row,
        replace_rows,
        delete_a_row,
        write_raw_sql,
        write_and_undo_a_later_write,
        write_and_catch_a_bad_value,
        write_and_catch_a_failed_raw_statement,
        save_an_expression,
        write_and_read_often,
    ],
)
def test_each_kind_of_write_that_a_returned_400_undoes_is_warned_of(site, work, caplog):
    refuse_after(site, IdempotencyMode.ATOMIC, work)
    assert len(warnings(caplog)) == 1


@pytest.mark.parametrize(
    "work",
    [
        lock_a_row,
        match_no_row,
        insert_what_exists,
        undo_by_a_block,
        undo_many_writes_by_a_block,
        undo_by_set_rollback_in_a_block,
        undo_by_set_rollback,
        undo_by_a_savepoint,
        undo_by_deleting,
        catch_a_violation_outside_its_block,
        catch_a_violation_in_a_later_batch,
        raise_an_error,
        call_a_function_under_once,
    ],
)
def test_a_400_that_loses_no_write_of_the_view_is_not_warned_of(site, mode, work, caplog):
    refuse_after(site, mode, work)
    assert warnings(caplog) == []
    assert connection.execute_wrappers == []


def test_an_undone_entry_of_the_database_cache_is_not_warned_of(site, mode, settings, caplog):
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cached"}}
    call_command("createcachetable")
    try:
        refuse_after(site, mode, lambda: cache.set("prices", [1, 2]))
    finally:
        with connection.cursor() as cursor:
            cursor.execute("DROP TABLE cached")
    assert warnings(caplog) == []


def test_a_count_of_failed_logins_which_is_written_again_is_not_warned_of(site, mode, settings, caplog):
    def count(**_):
        effect("a failed login")

    settings.PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
    user_login_failed.connect(count)
    try:
        refuse_after(site, mode, lambda: authenticate(username="nobody", password="wrong"))
    finally:
        user_login_failed.disconnect(count)
    assert (rows(), warnings(caplog)) == (1, [])


def catches_a_violation(around):
    def handle(call):
        effect()
        with contextlib.suppress(IntegrityError), around():
            Group.objects.create(name="staff")
        return Reply(409)

    Group.objects.get_or_create(name="staff")
    return Handling(handle)


def test_a_409_that_loses_writes_to_a_caught_violation_advises_a_block_which_keeps_them(site, mode, caplog):
    site.add(viewset(Handling(*map(catches_a_violation, [contextlib.nullcontext, transaction.atomic])), {"mode": mode}))
    assert (site.send("one").status_code, rows()) == (409, 0)
    (warning,) = warnings(caplog)
    assert "with transaction.atomic():" in warning
    assert (site.send("two").status_code, rows()) == (409, 1)


def test_a_caught_violation_is_not_warned_of_if_atomic_requests_loses_the_writes_too(site, in_atomic_requests, caplog):
    in_atomic_requests()
    site.add(viewset(catches_a_violation(contextlib.nullcontext), {"required": False}))
    assert [site.send(key).status_code for key in (None, "a-key")] == [409, 409]
    assert (rows(), warnings(caplog)) == (0, [])


@pytest.mark.skipif(connection.vendor != "postgresql", reason="needs statement_timeout")
def test_a_409_after_a_time_out_is_not_advised_a_rule_which_would_not_keep_its_writes(site, mode, caplog):
    def handle(call):
        effect()
        with contextlib.suppress(OperationalError), transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SET LOCAL statement_timeout = 1")
            cursor.execute("SELECT pg_sleep(5)")
        return Reply(409)

    site.add(viewset(Handling(handle), {"mode": mode}))
    assert (site.send().status_code, rows()) == (409, 0)
    (warning,) = warnings(caplog)
    assert "middleware" in warning
    assert "SEAL" not in warning


def test_the_warning_of_undone_writes_costs_no_query(site, caplog):
    site.add(viewset(Handling(lambda call: Reply(400), lambda call: Reply(400), imports_two_rows()), {}))
    site.send()
    with CaptureQueriesContext(connection) as without_writes:
        site.send()
    count = len(without_writes)
    with CaptureQueriesContext(connection) as with_writes:
        site.send()
    assert len(with_writes) == count + 2
    assert len(warnings(caplog)) == 1


@every_framework
def test_watching_the_writes_of_a_view_leaves_its_claim_in_no_reference_cycle(site, way, mode):
    claims = []

    def handle(call):
        claims.append(weakref.ref(find_current_claim()))
        effect()
        return Reply()

    site.add(way(handle, {"mode": mode}))
    gc.disable()
    try:
        site.send("one")
        site.send("two")
        assert claims[0]() is None
    finally:
        gc.enable()
