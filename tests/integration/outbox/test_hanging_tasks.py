"""An immediate task of ``django.tasks`` that hangs in a real sweeper."""

import pytest

from tests.support.processes.beats import run_python, write_project

pytestmark = pytest.mark.full

SHOP = """
import os, signal, threading
import django

django.setup()

from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db.models import F
from django.http import HttpResponse
from django.tasks import task
from django.test import RequestFactory
from django_idempotency import failpoints
from django_idempotency.http import idempotent_view
from django_idempotency.models import StagedTask
from django_idempotency.outbox import dispatching

@task
{define} hang():
    {body}

@idempotent_view(scope=lambda request: "ann", endpoint="shop.order")
def view(request):
    Group.objects.create()
    hang.enqueue()
    return HttpResponse(status=201)

call_command("migrate", verbosity=0)
failpoints.arm("before_hooks:raise")
view(RequestFactory().post("/", headers=dict(idempotency_key="k" * 32)))
StagedTask.objects.update(due_at=F("staged_at"))
dispatching.BATCH_SECONDS = 1
signal.alarm(30)  # This only ends a sweeper that hangs.
call_command("idempotency", *{command})
print(*StagedTask.objects.values_list("kind", flat=True), Group.objects.count())
"""


def sweep(folder, command, body, define="def"):
    """Return the kinds of the tasks that are left, and the number of groups."""
    write_project(folder, settings="ROOT_URLCONF, urlpatterns = __name__, []\nimport logging\nlogging.disable()")
    return run_python(folder, "-c", SHOP.format(define=define, body=body, command=command)).splitlines()[-1]


@pytest.mark.parametrize("define", ["def", "async def"])
def test_sigterm_ends_a_sweeper_in_which_a_task_hangs(tmp_path, define):
    hang = "os.kill(os.getpid(), signal.SIGTERM); threading.Event().wait()"
    assert sweep(tmp_path, ["sweep", "--forever"], hang, define) == "celery-taken 1"


def test_a_single_sweep_waits_for_the_end_of_a_slow_task(tmp_path):
    assert sweep(tmp_path, ["sweep"], "threading.Event().wait(2); Group.objects.create(name='late')") == "2"
