"""Add, decline and replace the jobs, with a real beat under the schedulers of other packages.

Arguments choose among ``CHECKS``. ``tests/integration/celery_tasks/test_scheduling.py`` has Celery's own scheduler.
"""

import subprocess
import sys
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from example_project.demo.postgres import PostgresServer
from tests.support.processes.beats import BEAT, JOBS, WORKER_WITH_BEAT, read_messages, run_python, write_project

PARTITIONS, PRUNE, SWEEP = JOBS
OWN = "CELERY_BEAT_SCHEDULE = {'own': {'task': 'shop.own', 'schedule': 60}}"

# RedBeat's `schedule` is a copy, and has only the entries that are due.
HURRY_REDBEAT = """
def turn_back(self):
    from redbeat.schedulers import get_redis

    for key in get_redis(app).zrange(app.redbeat_conf.schedule_key, 0, -1):
        self.Entry.from_key(key, app=app).reschedule(app.now() - timedelta(days=2))

Hurry.turn_back = turn_back
"""

TENANT_MODELS = """
from django_tenants.models import DomainMixin, TenantMixin

class Tenant(TenantMixin):
    pass

class Domain(DomainMixin):
    pass
"""

TENANT_SETTINGS = """
DATABASES["default"] = {{
    "ENGINE": "django_tenants.postgresql_backend", "NAME": "postgres",
    "HOST": {url.hostname!r}, "PORT": {url.port}, "USER": {url.username!r}, "PASSWORD": {url.password!r},
}}
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TENANT_APPS = ["django_celery_beat"]
INSTALLED_APPS = SHARED_APPS = ["django_tenants", "customers", *INSTALLED_APPS, *TENANT_APPS]
TENANT_MODEL, TENANT_DOMAIN_MODEL = "customers.Tenant", "customers.Domain"
"""

TENANT_APP = """
from tenant_schemas_celery.app import CeleryApp

app = CeleryApp()
app.config_from_object("django.conf:settings", namespace="CELERY")
"""

# Before each task, a signal of tenant-schemas-celery calls a method that only its own class of tasks has.
RUN_JOBS = f"""
import django
django.setup()
import django_idempotency.tasks
from project import app

for job in {JOBS}:
    app.tasks[job].apply().get()
"""


def check_deployments(folder, scheduler, *, settings="", after="", public=(), own=(("shop.own", "celery"),)):
    """Each deployment finds what the one before has left in the scheduler's store."""

    def deploy(change, jobs, queue="celery", command=BEAT):
        write_project(folder, settings=f"{settings}\n{OWN}\n{change}", after=after, scheduler=scheduler)
        sent = read_messages(folder, command)
        assert sent == [*((job, queue, *public) for job in jobs), *own], (scheduler, change, sent)

    deploy("", JOBS)
    deploy("IDEMPOTENCY = {'SCHEDULE_JOBS': False}", [])
    deploy("", JOBS, command=WORKER_WITH_BEAT)
    deploy("CELERY_BEAT_SCHEDULE |= beat_schedule(queue='low', prune_every=None)", [PARTITIONS, SWEEP], "low")


def check_django_celery_beat(folder):
    settings = "INSTALLED_APPS += ['django_celery_beat']"
    write_project(folder, settings=settings)
    run_python(folder, "-m", "django", "migrate", "django_celery_beat")
    check_deployments(folder, "django_celery_beat.schedulers:DatabaseScheduler", settings=settings)


def check_redbeat(folder):
    socket = folder / "redis"
    command = ["redis-server", "--port", "0", "--unixsocket", socket, "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert any("ready to accept" in line.lower() for line in server.stdout)
            settings = f"CELERY_REDBEAT_REDIS_URL = 'unix://{socket}'"
            check_deployments(folder, "redbeat:RedBeatScheduler", settings=settings, after=HURRY_REDBEAT)
        finally:
            server.terminate()


def check_tenants(folder):
    (folder / "customers").mkdir()
    (folder / "customers" / "models.py").write_text(TENANT_MODELS)
    with PostgresServer() as server:
        settings = TENANT_SETTINGS.format(url=urlsplit(server.url))
        write_project(folder, settings=settings)
        start = "import django; django.setup(); from customers.models import Tenant\n"
        run_python(
            folder,
            "-c",
            f"{start}from django.core.management import call_command\n"
            "call_command('makemigrations', 'customers'); call_command('migrate_schemas', shared=True)\n"
            "for name in 'acme', 'globex': Tenant(schema_name=name).save()",
        )
        write_project(folder, settings=settings, after=TENANT_APP)
        run_python(folder, "-c", RUN_JOBS)
        own = [("shop.own", "celery", "acme"), ("shop.own", "celery", "globex")]
        check = partial(check_deployments, folder, settings=settings, after=TENANT_APP, public=["public"], own=own)
        check("tenant_schemas_celery.scheduler:TenantAwareScheduler")
        check("tenant_schemas_celery.db_scheduler:TenantAwareDatabaseScheduler")
        # So far, the public schema had no tenant. A project may have one or not.
        run_python(folder, "-c", f"{start}Tenant.objects.bulk_create([Tenant(schema_name='public')])")
        check("tenant_schemas_celery.scheduler:TenantAwarePersistentScheduler")


CHECKS = {
    "django-celery-beat": check_django_celery_beat,
    "redbeat": check_redbeat,
    "tenant-schemas-celery": check_tenants,
}

if __name__ == "__main__":
    for package in sys.argv[1:] or CHECKS:
        with TemporaryDirectory() as name:
            CHECKS[package](Path(name))
        print(f"{package} has added, declined and replaced the jobs.", flush=True)
