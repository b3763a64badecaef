"""A person finishes a task whose sender has died, in the admin or in the shell. Monitoring reports it at once."""

import json
import re
from contextlib import suppress
from datetime import timedelta
from html import unescape
from uuid import uuid4

import pytest
from django import tasks
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission, User
from django.db import DatabaseError, connection
from django.db.models import F
from django.db.models.signals import post_init
from django.test import Client
from django.utils import timezone

from django_idempotency import failpoints
from django_idempotency.admin import outbox_pages
from django_idempotency.admin.key_admin import IdempotencyKeyAdmin
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.monitoring.gauges import gauges
from django_idempotency.outbox import given_up_tasks, stage, staged_tasks
from django_idempotency.outbox.message_column import encode_deferred_message
from django_idempotency.outbox.queues.base import TAKEN
from django_idempotency.outbox.sending_staged import send_due
from django_idempotency.recovery import task_decisions
from django_idempotency.storage.base import NEVER
from tests.integration.admin.action_helpers import staff, told
from tests.integration.management.helpers import command
from tests.support.databases.records import held
from tests.support.payments.card_payments import let_time_pass

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

KEYS = "/admin/django_idempotency/idempotencykey/"
LIST = f"{KEYS}outbox/"
REASON = "No <b>mail</b> came."


@tasks.task
def greet(): ...


def sweep():
    let_time_pass()
    send_due("default")


def leave_task(shop, point="before_sent", text="a"):
    earlier = list(StagedTask.objects.values_list("pk", flat=True))
    failpoints.arm(f"{point}:raise")
    shop.post(lambda: (shop.write(), shop.notify.delay(text)))
    failpoints.arm("")
    return StagedTask.objects.exclude(pk__in=earlier).get()


def give_up(shop, text="a"):
    task = leave_task(shop, text=text)
    sweep()
    task.refresh_from_db()
    return task


@pytest.fixture
def task(celery_shop):
    return give_up(celery_shop, "secret")


@pytest.fixture
def operator():
    client = staff("view", username="operator")
    User.objects.get(username="operator").user_permissions.add(Permission.objects.get(codename="resolve_stagedtask"))
    return client


def decide(client, task, slug, **fields):
    return client.post(f"{LIST}{task.pk}/{slug}/", {"failures": task.failures, "reason": REASON} | fields)


def resume(*arguments):
    return command("resume", "--reason", REASON, *map(str, arguments))


@pytest.mark.parametrize(("slug", "sent"), [("send", ["secret"]), ("done", [])])
def test_a_decision_in_the_admin_is_confirmed_noted_and_carried_out_once(
    celery_shop, task, operator, slug, sent, caplog
):
    assert f'href="{LIST}{task.pk}/{slug}/"' in operator.get(LIST).text
    page = operator.get(f"{LIST}{task.pk}/{slug}/").text
    assert f'name="failures" value="{task.failures}"' in page
    assert "secret" not in page
    assert decide(operator, task, slug, reason=" ").context["form"].errors.keys() == {"reason"}
    assert decide(operator, task, slug, failures=10**30).context["form"].errors.keys() == {"failures"}
    sweep()
    assert (celery_shop.sent, StagedTask.objects.count()) == ([], 1)

    assert str(task.pk) in told(decide(operator, task, slug))
    for _ in range(2):  # before the sweep, and after it
        operator.get(LIST)
        assert "carried out the first time" in told(decide(operator, task, slug))
        sweep()
    assert (celery_shop.sent, StagedTask.objects.count()) == (sent, 0)
    entry = LogEntry.objects.get()
    assert (entry.user.username, entry.object_id, REASON in entry.change_message) == ("operator", str(task.pk), True)
    assert caplog.text.count(f"by user {entry.user_id}: {REASON}") == 1
    page = staff("view").get(LIST).text
    assert (REASON in page, REASON in unescape(page)) == (False, True)


@pytest.mark.parametrize("slug", ["send", "done"])
def test_an_old_form_does_not_decide_a_later_doubt(celery_shop, task, operator, slug):
    resume("--task", task.pk)
    failpoints.arm("after_sent:raise")
    with pytest.raises(failpoints.FailpointReached):
        sweep()
    failpoints.arm("")
    sweep()
    assert "Nothing was done" in told(decide(operator, task, slug))
    sweep()
    assert (celery_shop.sent, StagedTask.objects.count(), LogEntry.objects.count()) == (["secret"], 1, 0)


@pytest.mark.parametrize("options", [(), ("--done",)])
def test_a_sender_that_is_faster_than_the_person_wins(celery_shop, task, options):
    """The broker has refused the message after all, just when the command has read the row."""

    def note_refusal(**_):
        post_init.disconnect(note_refusal, StagedTask)
        staged_tasks.postpone("default", StagedTask(id=task.pk, kind=TAKEN), "Refused", is_unsent=True)

    post_init.connect(note_refusal, StagedTask)
    assert "Nothing was done" in str(resume("--task", task.pk, *options)[1])
    sweep()
    assert celery_shop.sent == ["secret"]


def test_done_does_not_delete_what_a_colleague_sends_again(celery_shop, task):
    """The colleague decides just when the command has read the row, and leaves its failures as they are."""

    def send_again(**_):
        post_init.disconnect(send_again, StagedTask)
        assert given_up_tasks.hand_to_sweeper("default", task.pk, task.failures)

    post_init.connect(send_again, StagedTask)
    assert "Nothing was done" in str(resume("--task", task.pk, "--done")[1])
    sweep()
    assert celery_shop.sent == ["secret"]


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="Its database of the tests is in memory.")
def test_of_several_people_who_decide_at_once_only_one_does(celery_shop, task, operator, crowd):
    choices = [("--task", task.pk, "--user", "operator", *more) for more in [(), ("--done",)] * 3]
    results = crowd.all_at_once([lambda choice=choice: resume(*choice) for choice in choices])
    (said,) = (said for said, failure in results if failure is None)
    sweep()
    assert celery_shop.sent == ([] if "done" in said else ["secret"])
    assert (LogEntry.objects.count(), StagedTask.objects.count()) == (1, 0)


def test_a_decision_that_cannot_be_noted_is_not_carried_out(celery_shop, task, operator, in_atomic_requests):
    def refuse_entry(execute, sql, *more):
        if sql.startswith("INSERT") and "django_admin_log" in sql:
            raise DatabaseError
        return execute(sql, *more)

    with connection.execute_wrapper(refuse_entry):
        assert "not known whether" in told(decide(operator, task, "send"))
    sweep()
    assert celery_shop.sent == []
    decide(operator, task, "send")
    sweep()
    assert celery_shop.sent == ["secret"]


def test_a_decision_needs_its_own_permission_and_that_to_view(task):
    of_keys = staff("view", "change", "release", "resolve")
    assert f"{LIST}{task.pk}/" not in of_keys.get(LIST).text
    blind = User.objects.create_user("blind", is_staff=True)
    blind.user_permissions.add(Permission.objects.get(codename="resolve_stagedtask"))
    of_tasks = Client()
    of_tasks.force_login(blind)
    for client in (of_keys, of_tasks):
        for slug in task_decisions.TaskDecision:
            assert client.get(f"{LIST}{task.pk}/{slug.value}/").status_code == 403
            assert decide(client, task, slug.value).status_code == 403
    assert gauges(connection).given_up_tasks == 1


def test_a_task_that_a_sweeper_still_tries_offers_and_takes_no_decision(celery_shop, operator):
    task = leave_task(celery_shop, "before_hooks")
    page = operator.get(LIST).text
    assert (str(task.pk) in page, f"{LIST}{task.pk}/" in page) == (True, False)
    for slug in ("send", "done"):
        assert "Nothing was done" in told(operator.get(f"{LIST}{task.pk}/{slug}/"))
        decide(operator, task, slug)
    assert resume("--task", task.pk, "--done")[1]
    sweep()
    assert (celery_shop.sent, LogEntry.objects.count()) == (["a"], 0)


def test_older_tasks_do_not_push_a_given_up_one_off_the_list(celery_shop, task, operator, monkeypatch):
    monkeypatch.setattr(outbox_pages, "_AT_ONCE", 1)
    older = leave_task(celery_shop, "before_hooks")
    StagedTask.objects.filter(pk=older.pk).update(staged_at=timezone.now() - timedelta(days=1))
    page = operator.get(LIST).text
    assert (str(task.pk) in page, "1 of 2" in page) == (True, True)


def read_request(client):
    """Return what the list says of the request of its only task. The shell says the same."""
    shown = re.search(r"<dt>request</dt><dd>(.*?)</dd>", client.get(LIST).text)[1]
    assert re.sub("<.*?>", "", shown) in command("resume", "--task", "--dry-run")[0]
    return shown


def test_the_list_links_to_the_record_while_it_is_there_and_names_the_caller_afterwards(task, operator):
    record = IdempotencyKey.objects.get()
    assert f'<a href="{KEYS}{record.pk}/change/">Pay, ann, ' in read_request(operator)
    IdempotencyKey.objects.update(claimed_at=F("claimed_at") + timedelta(days=2))  # The key was used anew.
    assert read_request(operator) == "Pay, ann; its record is gone"
    IdempotencyKey.objects.all().delete()
    assert read_request(operator) == "Pay, ann; its record is gone"
    StagedTask.objects.update(scope=None)  # as in format 10
    assert read_request(operator).startswith("record not found")
    StagedTask.objects.update(record_id=None)  # as in format 9
    assert read_request(operator) == "unknown"


@pytest.mark.parametrize(
    ("method", "hiding"),
    [
        ("get_queryset", lambda self, request: IdempotencyKey.objects.none()),
        ("has_view_permission", lambda self, request, obj=None: obj is None),
    ],
)
@pytest.mark.parametrize("is_pruned", [False, True])
def test_the_pages_show_nothing_of_a_record_that_the_project_hides(
    task, operator, monkeypatch, method, hiding, is_pruned
):
    if is_pruned:
        IdempotencyKey.objects.all().delete()
    monkeypatch.setattr(IdempotencyKeyAdmin, method, hiding)
    for address in (LIST, f"{LIST}{task.pk}/send/"):
        page = operator.get(address).text
        assert (str(task.pk) in page, str(task.record_id) in page, "Pay, ann" in page) == (True, False, False)


def test_a_task_has_its_time_and_is_found_by_its_customer_after_its_record_is_gone(task, operator, monkeypatch):
    def find(customer):
        return operator.get(f"{KEYS}find/", {"customer": customer}).text

    IdempotencyKey.objects.all().delete()
    for page in (find("ann"), operator.get(LIST).text):
        assert f"{timezone.localtime(task.staged_at):%Y-%m-%d %H:%M:%S}" in page
        assert f"{LIST}{task.pk}/send/" in page
    assert str(task.pk) not in find("an")
    monkeypatch.setattr(IdempotencyKeyAdmin, "get_queryset", lambda *_: IdempotencyKey.objects.filter(key=""))
    assert str(task.pk) not in find("ann")


def test_a_task_shows_no_more_of_a_credential_than_its_record_did(task, operator):
    StagedTask.objects.update(scope="auth.user:5/sk_live_0123456789abcdefghij shop.pay:POST")
    IdempotencyKey.objects.all().delete()
    assert read_request(operator).startswith("Pay, user 5/")
    assert "abcdefghij" not in operator.get(LIST).text + operator.get(f"{LIST}{task.pk}/send/").text


def test_the_page_of_a_request_names_its_own_given_up_tasks(celery_shop, task):
    other, viewer = give_up(celery_shop), staff("view")
    address = f"{KEYS}{task.record_id}/change/"
    page = viewer.get(address).text
    assert f'<a href="{LIST}#task-{task.pk}">shop.notify {task.pk}</a>' in page
    assert str(other.pk) not in page
    IdempotencyKey.objects.update(claimed_at=F("claimed_at") + timedelta(days=2))  # The key was used anew.
    assert str(task.pk) not in viewer.get(address).text


def test_forget_clears_the_caller_and_the_endpoint_and_keeps_the_task(celery_shop, task, operator):
    IdempotencyKey.objects.all().delete()
    assert "task" not in command("forget", "--scope", "Ann")[0]
    assert "of 1 task would be forgotten" in command("forget", "--scope", "ann", "--dry-run")[0]
    assert read_request(operator).startswith("Pay, ann")
    said, failure = command("forget", "--scope", "ann")
    assert ("of 1 task are forgotten" in said, failure, StagedTask.objects.get().scope) == (True, None, None)
    assert read_request(operator).startswith("record not found")
    decide(operator, task, "send")
    sweep()
    assert celery_shop.sent == ["secret"]


def test_a_staged_task_has_the_scope_of_its_request_in_any_script(celery_shop):
    @once(name="shop.pay_in_any_script", key=lambda: "one", tenant=lambda: "Анна😀")
    def pay():
        stage(greet)

    failpoints.arm("before_hooks:raise")
    with suppress(failpoints.FailpointReached):
        pay()
    assert StagedTask.objects.get().scope == IdempotencyKey.objects.get().scope
    assert "Анна😀" in StagedTask.objects.get().scope


def test_the_shell_lists_tasks_and_finishes_those_that_it_names(celery_shop, operator, caplog):
    lost, done, other = (give_up(celery_shop, text) for text in ("lost", "done", "other"))
    listed, _ = command("resume", "--task", "--dry-run")
    for text in ("3 tasks given up", lost.last_error, str(lost.record_id), "Celery", "--done"):
        assert text in listed
    (database,) = json.loads(resume("--task", done.pk, "--done", "--dry-run", "--json")[0])["databases"]
    assert [each["id"] for each in database["tasks"]] == [str(done.pk)]

    said, failure = resume("--task", lost.pk, unknown := uuid4())
    assert (str(lost.pk) in said, str(lost.pk) in str(failure), str(unknown) in str(failure)) == (True, False, True)
    assert resume("--task", done.pk, "--done", "--user", "operator")[1] is None
    assert "Nothing was done" in str(resume("--task", lost.pk)[1])
    sweep()
    assert (celery_shop.sent, StagedTask.objects.get()) == (["lost"], other)
    assert LogEntry.objects.get().object_id == str(done.pk)
    assert f"({lost.pk}) is marked as to be sent again by command: {REASON}" in caplog.text


def test_wrong_options_for_a_task_change_nothing_and_name_the_way_out(task, subtests):
    for arguments, advice in [
        (("--task", task.pk), "--reason"),
        (("--reason", "x", "--task"), "--task ID"),
        (("--reason", "x", "--done"), "--task ID"),
        (("--reason", "x", "--task", "receipt-7"), "--dry-run"),
        (("--reason", "x", "--task", task.pk, "--system", "bank"), "Leave them out"),
        (("--reason", "x", "--task", task.pk, "--user", "nobody"), "no user"),
    ]:
        with subtests.test(arguments=str(arguments)):
            assert advice in str(command("resume", *map(str, arguments))[1])
    command("resume", "--reason", "Only keys are meant.")
    assert gauges(connection).given_up_tasks == 1


def test_a_decision_about_a_task_names_its_customer(task, operator):
    customer = User.objects.create_user("carla")
    StagedTask.objects.update(scope=f"auth.user:{customer.pk} shop.views.pay:POST")
    assert "carla" not in operator.get(f"{LIST}{task.pk}/done/").text
    User.objects.get(username="operator").user_permissions.add(Permission.objects.get(codename="view_user"))
    assert "carla" in operator.get(f"{LIST}{task.pk}/done/").text
    decide(operator, task, "done")
    assert f"user {customer.pk}: {task}" in operator.get(LIST).text


@pytest.mark.parametrize(
    ("packed", "named"),
    [
        (b"{}", "Celery"),
        (b"huey\n", "Huey"),
        (b"rq\n", "RQ"),
        (b"django_q\n", "Django Q"),
        (b"dramatiq\n", "Dramatiq"),
        (b"django_tasks\n", "django.tasks"),
    ],
)
def test_the_advice_for_a_task_is_that_of_its_own_queue(task, operator, packed, named):
    StagedTask.objects.update(message=encode_deferred_message(packed, task.pk))
    queues = ("Celery", "Huey", "RQ", "Django Q", "Dramatiq", "django.tasks")
    pages = [" ".join(operator.get(url).context["how_to_find_out"]) for url in (LIST, f"{LIST}{task.pk}/send/")]
    for shown in (*pages, command("resume", "--task", "--dry-run")[0]):
        assert [queue for queue in queues if queue in shown] == [named]


def test_the_name_of_a_task_stays_text_however_long(task, operator):
    StagedTask.objects.update(name="<b>\x1b[2J" + "x" * 300)
    assert "\x1b" not in command("resume", "--task", "--dry-run")[0]
    pages = [operator.get(LIST).text, operator.get(f"{LIST}{task.pk}/done/").text]
    decide(operator, task, "done")
    assert not any("<b>" in page for page in [*pages, operator.get(LIST).text])
    assert LogEntry.objects.get().object_repr.endswith(str(task.pk))


@pytest.mark.parametrize("age", [timedelta(0), timedelta(hours=1)])
def test_status_sweep_and_dashboard_count_a_given_up_task_and_name_the_way_out(task, operator, age):
    StagedTask.objects.update(staged_at=F("staged_at") - age)
    status, failure = command("status")
    assert (failure.returncode, status.count("W073"), "1 given-up task" in status) == (3, 1, True)
    swept, _ = command("sweep")
    assert ("1 task given up" in swept, "tries again" in swept) == (True, False)
    assert all("resume --task ID" in said for said in (status, swept))
    assert gauges(connection).given_up_tasks == 1
    page = operator.get(f"{KEYS}dashboard/").text
    assert '<h2 id="attention">1 task needs a decision</h2>' in page
    assert f'class="button" href="{LIST}"' in page

    held(sweep_after=NEVER)
    page = operator.get(f"{KEYS}dashboard/").text
    assert ("1 request needs a decision" in page, "1 task needs a decision" in page) == (True, True)

    decide(operator, task, "send")
    assert gauges(connection).given_up_tasks == 0
    assert "task needs a decision" not in operator.get(f"{KEYS}dashboard/").text
