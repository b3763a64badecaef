"""The Celery tasks as functions, and when they are due. What brokers do to them is in tests/acceptance/celery."""

from collections import Counter
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest
from celery import Celery, Task
from celery.beat import ScheduleEntry
from celery.schedules import crontab
from celery.signals import worker_process_shutdown
from django.db import connection, transaction

from django_idempotency import tasks
from django_idempotency.models import IdempotencyKey
from django_idempotency.monitoring import counting
from django_idempotency.recovery import sweeping
from django_idempotency.schedules import beat_schedule
from django_idempotency.storage.retention import coverage, removal
from django_idempotency.transactions.connecting import own_connection
from tests.support.databases.keys import Keys, new_claim
from tests.support.databases.laboratory import empty
from tests.support.databases.partitions import make_past
from tests.support.payments.outside import held, takes_no_keys


@pytest.mark.django_db
def test_a_sweep_counts_what_became_of_each(outside):
    held(), held(), held(takes_no_keys)
    assert tasks.sweep.delay().get() == {"default": {"finished": 2, "needs_review": 1}}, "without a broker it runs here"
    assert tasks.sweep() == {"default": {}}


@pytest.mark.django_db
def test_it_takes_no_more_than_it_is_allowed_to_nor_when_its_time_is_over(outside, monkeypatch):
    for number in range(4):
        held(number=number)
    assert tasks.sweep(limit=2) == {"default": {"finished": 2}}
    monkeypatch.setattr(sweeping, "START_NO_MORE_AFTER", 0.0)
    assert tasks.sweep() == {"default": {"finished": 1}}, "it stops between two claims, and not in the middle of one"


@pytest.mark.wide
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("job", ["sweep", "make_partitions", "prune"])
def test_a_job_runs_with_a_keyword_that_the_project_adds_to_each_message(job):
    assert getattr(tasks, job).delay(tenant="acme").get().keys() <= {"default"}


@pytest.mark.wide
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("job", ["sweep", "make_partitions", "prune"])
def test_a_job_runs_if_the_class_of_all_tasks_opens_a_transaction(job):
    started = []

    class AtomicTask(Task):
        def __call__(self, *args, **kwargs):
            with transaction.atomic():
                return super().__call__(*args, **kwargs)

        def before_start(self, *_):
            started.append(self.name)

    name = f"django_idempotency.tasks.{job}"
    with Celery(task_cls=AtomicTask, set_as_current=False, fixups=[]) as app:
        assert app.tasks[name].apply().get().keys() <= {"default"}
    assert started == [name], "the rest of the class still applies"


class TestDatabases:
    @pytest.fixture
    def two(self, lab, settings):
        """One that nobody has migrated, and one with a stale claim."""
        bare, migrated = lab.session(NAME="postgres"), lab.session()
        settings.IDEMPOTENCY = {"DATABASES": (bare, migrated)}
        Keys(migrated).own(new_claim())
        lab.do("UPDATE idempotency_key SET lease_expires_at = now() - interval '1 hour'", alias=migrated)
        return bare, migrated

    def test_one_that_fails_is_named_when_the_others_are_swept(self, two, caplog):
        bare, migrated = two
        with pytest.raises(RuntimeError, match=bare) as failure:
            tasks.sweep()
        assert migrated not in str(failure.value)
        assert f"manage.py migrate django_idempotency --database {bare}" in caplog.text
        assert not IdempotencyKey.objects.using(migrated).exists()

    def test_a_task_for_one_database_leaves_the_others_alone(self, two):
        _bare, migrated = two
        assert tasks.sweep(migrated) == {migrated: {"released": 1}}
        assert tasks.make_partitions(migrated) == {migrated: 0}
        assert [*tasks.prune(migrated)] == [migrated]
        with pytest.raises(ValueError, match="'nowhere' is not in IDEMPOTENCY"):
            tasks.sweep("nowhere")

    @pytest.mark.full
    def test_partitions_are_made_on_the_others_too(self, two, lab):
        bare, migrated = two
        last = (
            "SELECT max(inhrelid::regclass::text) FROM pg_inherits WHERE inhparent = 'idempotency_key_sealed'::regclass"
        )
        lab.do(f"DROP TABLE {lab.ask(last, alias=migrated)}", alias=migrated)
        assert coverage.is_covered(migrated, timedelta(hours=1))
        with pytest.raises(RuntimeError, match=bare):
            tasks.make_partitions()
        assert migrated not in coverage._reaches
        assert coverage.make_ahead(migrated).intervals == []


class TestPruning:
    def test_it_counts_what_became_of_each(self, lab, settings, sqlite_file):
        partitioned, plain = lab.session(), lab._known_as("plain", sqlite_entry(sqlite_file))
        settings.IDEMPOTENCY = {"DATABASES": (plain, partitioned)}
        make_past(lab, 2, 5)
        empty(plain)
        for _ in range(3):
            Keys(plain).sealed(new_claim(), retention=-7200.0)
        counted = tasks.prune()
        kept = counted[partitioned].pop("kept")
        assert kept >= 10
        assert counted == {plain: {"deleted": 3}, partitioned: {"dropped": 2}}
        assert tasks.make_partitions() == {partitioned: 0}, "where there are any"
        assert tasks.prune()[plain] == {}, "nothing had expired"

    @pytest.mark.full
    def test_where_another_pruner_is_at_work_there_is_nothing_to_do(self, lab, settings):
        settings.IDEMPOTENCY = {"DATABASES": lab.aliases[:1]}
        make_past(lab, 2)
        with own_connection(lab.session()) as connection:
            assert removal.begin(connection, patience=timedelta(seconds=1))
            assert tasks.prune() == {lab.aliases[0]: {}}
            removal.end(connection)


def sqlite_entry(path):
    return connection.settings_dict | {"ENGINE": "django.db.backends.sqlite3", "NAME": path, "OPTIONS": {}}


def test_a_message_is_kept_until_its_work_is_done_and_a_hanging_one_ends():
    for task in (tasks.sweep, tasks.make_partitions, tasks.prune):
        assert task.acks_late
        assert task.reject_on_worker_lost
        assert (
            timedelta(minutes=4).total_seconds()
            < task.soft_time_limit
            < task.time_limit
            < timedelta(hours=1).total_seconds()
        )


@pytest.mark.full
def test_a_process_of_a_worker_writes_its_counts_before_it_ends(monkeypatch):
    """It may have had one task, a sweep, and ``status`` has to know that somebody sweeps."""
    tally = Mock()
    monkeypatch.setattr(counting, "_tally", lambda: tally)
    worker_process_shutdown.send(None, pid=1, exitcode=0)
    tally.close.assert_called_once_with()


class TestSchedule:
    def test_it_names_tasks_that_there_are(self):
        due = {entry["task"]: entry["schedule"] for entry in beat_schedule().values()}
        assert due == {
            tasks.sweep.name: timedelta(minutes=1),
            tasks.make_partitions.name: crontab(minute=7, hour="*/6"),
            tasks.prune.name: crontab(minute=7),
        }

    def test_a_project_says_how_often_and_how_they_are_sent(self):
        schedule = beat_schedule(
            sweep_every=timedelta(seconds=5), make_partitions_every=None, prune_every=None, queue="low"
        )
        assert schedule == {
            "idempotency-sweep": {
                "task": "django_idempotency.tasks.sweep",
                "schedule": timedelta(seconds=5),
                "kwargs": {"database": None},
                "options": {"expires": 600.0, "expire_seconds": 600, "queue": "low"},
            }
        }

    def test_each_database_has_tasks_of_its_own_where_they_are_named(self):
        schedule = beat_schedule(databases=["eu", "us"], prune_every=None)
        assert {
            (name, entry["task"].rpartition(".")[2], *entry["kwargs"].values()) for name, entry in schedule.items()
        } == {
            ("idempotency-sweep-eu", "sweep", "eu"),
            ("idempotency-sweep-us", "sweep", "us"),
            ("idempotency-make_partitions-eu", "make_partitions", "eu"),
            ("idempotency-make_partitions-us", "make_partitions", "us"),
        }
        with pytest.raises(TypeError, match=r"\['default'\]"):
            beat_schedule(databases="default")

    def test_messages_that_nobody_took_do_not_pile_up(self):
        entries = beat_schedule(sweep_every=timedelta(hours=1)).values()
        assert [entry["options"]["expires"] for entry in entries] == [3600, 6 * 3600, 3600]

    def test_a_crontab_is_accepted(self):
        nightly = crontab(minute=0, hour=3)
        assert beat_schedule(prune_every=nightly)["idempotency-prune"]["schedule"] is nightly

    def test_a_beat_that_starts_afresh_every_40_minutes_sends_all_tasks(self):
        sent = Counter()
        app = Celery(set_as_current=False)
        for minute in range(12 * 60):
            app.now = Mock(return_value=datetime(2027, 1, 1, tzinfo=UTC) + timedelta(minutes=minute))
            if minute % 40 == 0:
                entries = {name: ScheduleEntry(app=app, **entry) for name, entry in beat_schedule().items()}
            for name, entry in entries.items():
                if entry.is_due().is_due:
                    sent[name] += 1
                    entries[name] = next(entry)
        assert (sent["idempotency-prune"], sent["idempotency-make_partitions"]) == (12, 2)


@pytest.mark.parametrize(
    ("annotation", "soft_limit"),
    [({"time_limit": 1800}, 1782), ({"soft_time_limit": 3600}, 297), ({"soft_time_limit": 100}, 100)],
)
def test_the_soft_time_limit_stays_below_the_hard_one(annotation, soft_limit):
    """Otherwise, Celery refuses to send the task."""
    with Celery(set_as_current=False, task_annotations={"*": annotation}) as app:
        assert app.tasks[tasks.sweep.name].soft_time_limit == soft_limit


def test_a_schedule_that_raises_the_time_limit_raises_the_soft_one():
    assert beat_schedule(time_limit=1800)["idempotency-sweep"]["options"]["soft_time_limit"] == 1782
