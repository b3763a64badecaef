"""Programs that were written against format 1."""

import subprocess
import sys
import time
from dataclasses import replace
from datetime import timedelta
from functools import partial
from importlib import import_module
from unittest.mock import patch

import pytest
from django.contrib.auth.models import Group
from django.db import connection
from django.http import JsonResponse
from django.test import RequestFactory
from django.utils import timezone
from rest_framework.views import APIView

from django_idempotency import Decision, IdempotencyPolicy, OutcomeRules, conf, failpoints, operations, signals, tasks
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view, validation
from django_idempotency.keys import from_header
from django_idempotency.models import IdempotencyKey
from django_idempotency.monitoring import history, reconciling

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

protect = partial(idempotent_view, scope=lambda request: "ann")


@pytest.fixture(autouse=True)
def own_names(monkeypatch):
    monkeypatch.setattr(validation, "_named_views", {})


def make_group():
    return {"id": Group.objects.create(name=f"group {Group.objects.count()}").pk}


def pay(request):
    return JsonResponse(make_group(), status=201)


def send(view, key="k", header="Idempotency-Key"):
    return view(RequestFactory().post("/", {}, content_type="application/json", headers={header: key}))


def record_of_two_attempts(view, **options):
    first, retry = send(view, **options), send(view, **options)
    assert (first.status_code, retry.content, Group.objects.count()) == (201, first.content, 1)
    return IdempotencyKey.objects.get()


def days_left(record):
    return round((record.expires_at - timezone.now()) / timedelta(days=1))


def configure(settings, name, value):
    settings.IDEMPOTENCY = {**settings.IDEMPOTENCY, name: value}
    with pytest.deprecated_call(match=name):
        conf.current()


def import_old(name, successor):
    sys.modules.pop(f"django_idempotency.{name}", None)
    with pytest.deprecated_call(match=successor) as warned:
        module = import_module(f"django_idempotency.{name}")
    assert warned[0].filename == __file__
    return module


def test_operation_in_a_policy_names_the_endpoint():
    with pytest.deprecated_call(match="endpoint") as warned:
        view = protect(operation="charges")(pay)
    assert warned[0].filename == __file__
    assert record_of_two_attempts(view).scope == "ann charges:POST"
    with pytest.deprecated_call():
        assert replace(IdempotencyPolicy(operation="a"), operation="b").operation == "b"


def test_release_replaces_the_default_statuses_and_yields_to_by_status():
    with pytest.deprecated_call(match="by_status"):
        rules = OutcomeRules(by_status={410: Decision.SEAL}, release=[409, 410])
    assert [rules.decision(status) for status in (400, 409, 410, 500)] == ["seal", "release", "seal", "release"]
    with pytest.deprecated_call():
        assert OutcomeRules(None, {}, {}, [409]).release == {409}


def test_key_hooks_without_a_policy_call_each_other_and_the_default():
    class Prefixed:
        def get_idempotency_key(self, request):
            return f"a-{super().get_idempotency_key(request)}"

    def declare():
        class Base(Prefixed, IdempotencyMixin, APIView):
            idempotency_policy = IdempotencyPolicy(scope=lambda request: "ann", key=from_header("X-Key"))
            permission_classes = ()
            post = staticmethod(pay)

        class Pay(Base):
            def get_idempotency_key(self, request):
                return f"b-{super().get_idempotency_key(request)}"

        return Pay.as_view()

    with pytest.deprecated_call(match="request, policy"):
        assert record_of_two_attempts(declare(), header="X-Key").key == "b-a-k"


def test_what_operation_run_has_done_is_replayed_by_itself_and_by_once(no_operations):
    charge = operations.operation("old.charge")(lambda op, order: op.finish(make_group))
    with pytest.deprecated_call(match="@once"):
        answers = [charge.run(scope="orders", key="7", parameters={"order": 7}) for _ in range(2)]
    answers.append(once(key="{order}", tenant=lambda **_: "orders")(charge)(order=7))
    assert ([each.replayed for each in answers], Group.objects.count()) == ([False, True, True], 1)


def phased_view(retention, **fields):
    charge = operations.operation("old.kept", retention=retention)(lambda op: op.finish(make_group, status=201))
    return protect(mode="phased", **fields)(lambda request: JsonResponse(charge().data, status=201))


def test_a_retention_on_the_operation_alone_counts(no_operations):
    assert days_left(record_of_two_attempts(phased_view(timedelta(days=3)))) == 3


def test_an_operation_cannot_shorten_the_retention_of_a_view_that_refuses_late_requests(no_operations):
    assert days_left(record_of_two_attempts(phased_view(timedelta(hours=1), refuse_late=True))) == 1


def test_renamed_classes_are_their_successors():
    with pytest.deprecated_call(match="MisusedOperation"):
        assert operations.Misused is operations.MisusedOperation
    with pytest.deprecated_call(match="RequestOutcome"):
        assert signals.Counted.SWEPT_LEFT is signals.RequestOutcome.SWEPT_NEEDS_REVIEW
    assert import_old("support.reconciling", "monitoring").Reconciliation is reconciling.Reconciliation


def test_signatures_are_found_in_records_and_counts(settings):
    view = protect(endpoint="old")(pay)
    for key in "abcdef":
        send(view, key)
    settings.IDEMPOTENCY = {"COUNTS": True}
    counts = {"conflict": 50, "mismatch": 20, "late": 1}
    history.add_counts(connection, {(int(time.time() / 60), "old:POST", name): n for name, n in counts.items()})
    found = import_old("numbers.signatures", "status").signatures("default")
    cases = {each.kind.value: each.cases for each in found if each.route == "old:POST"}
    assert cases == {"minted": 5, "never_replayed": 50, "reused": 20, "late": 1}


def test_a_number_as_the_first_argument_of_the_sweep_task_is_its_limit():
    with (
        patch("django_idempotency.celery_tasks.periodic.sweep_in_task", return_value={}) as sweep,
        pytest.deprecated_call(match="limit="),
    ):
        tasks.sweep.run(5)
    assert (sweep.call_args.args[1], sweep.call_args.kwargs["limit"]) == ("default", 5)


def test_the_failpoint_after_batch_is_after_chunk():
    with pytest.deprecated_call(match="after_chunk"):
        failpoints.arm("after_batch:raise")
    try:
        with pytest.raises(failpoints.FailpointReached):
            failpoints.hit_failpoint("after_chunk")
    finally:
        failpoints.arm("")


def test_tombstones_prolong_the_retention_of_each_policy(settings):
    configure(settings, "TOMBSTONES", timedelta(days=2))
    assert days_left(record_of_two_attempts(protect(retention=timedelta(days=3))(pay))) == 5
    assert conf.current().MAX_RETENTION.days == 9


def test_replayed_header_marks_a_replay(settings):
    configure(settings, "REPLAYED_HEADER", "X-Again")
    assert [send(protect(pay), "k").get("X-Again") for _ in range(2)] == [None, "true"]


def test_strict_keys_refuses_a_key_without_quotes(settings):
    configure(settings, "STRICT_KEYS", True)
    assert [send(protect(pay), key).status_code for key in ("k", '"k"')] == [400, 201]


@pytest.mark.parametrize("name", ["COUNTS_RETENTION", "DETACH_TIMEOUT", "REPLAYED_HEADER", "STRICT_KEYS", "TOMBSTONES"])
def test_a_wrong_value_of_an_old_setting_is_a_fault(settings, name):
    settings.IDEMPOTENCY = {name: []}
    with pytest.deprecated_call(match=name):
        assert "must be" in conf.problems()[0][0]


def local_view():
    def view(request):
        return pay(request)

    return view


class Shop:
    def pay(self, request):
        return pay(request)


@pytest.mark.parametrize(
    ("make", "name"),
    [
        (local_view, f"{__name__}.local_view.<locals>.view"),
        (lambda: Shop().pay, f"{__name__}.Shop.pay"),
        (lambda: partial(Shop.pay, Shop()), "functools.partial"),
    ],
)
def test_only_the_second_view_of_a_name_is_refused(make, name):
    view = make()
    protect(view)
    assert record_of_two_attempts(protect(view)).scope == f"ann {name}:POST"
    with pytest.raises(TypeError, match="endpoint="):
        protect(make())


CURRENT_PROJECT = """
import sys, django
from django.conf import settings
settings.configure(
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}},
    IDEMPOTENCY={"SCOPE": lambda request: "ann", "PROMETHEUS": True},
    SECRET_KEY="of this test",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF="__main__",
)
django.setup()
urlpatterns = []
"""
MIGRATE = "from django.core.management import call_command; call_command('migrate')"
SERVE = """
from django.http import HttpResponse
from django.test import RequestFactory
from rest_framework.views import APIView
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from django_idempotency.operations import operation
from django_idempotency.webhooks import webhook_policy

class Pay(IdempotencyMixin, APIView):
    def post(self, request):
        return HttpResponse()

charge = operation("charge")(lambda op: op.finish(lambda: op.derived_key("mail")))
receive = Pay.as_view(idempotency_policy=webhook_policy("github", hook=lambda request: 1, verify="elsewhere"))
for view in Pay.as_view(), receive, idempotent_view(mode="phased")(lambda request: HttpResponse(charge().data)):
    first, retry = (view(RequestFactory().post("/", headers={"Idempotency-Key": "k"})) for _ in range(2))
    assert "Idempotent-Replayed" in retry
print([name for name in sys.modules if name.startswith("django_idempotency.compat")])
"""


def test_a_current_project_serves_requests_without_loading_compat(tmp_path):
    def run(script):
        return subprocess.check_output([sys.executable, "-c", CURRENT_PROJECT + script, tmp_path / "db"], text=True)

    run(MIGRATE)
    assert run(SERVE) == "[]\n"
