from datetime import timedelta

from celery import Celery, Task
from django.conf import settings
from django.db import transaction

from django_idempotency.functions import once
from django_idempotency.tasks import IdempotentTask

from .models import Effect
from .traps import pass_trap

app = Celery("shop", broker=settings.BROKER)
app.set_default()
app.conf.update(worker_lost_wait=1, worker_proc_alive_timeout=60)
protect = once(key="{staged_id}") if settings.PROTECTED else transaction.atomic


@app.task(base=IdempotentTask if settings.PROTECTED else Task, resend_after=timedelta(seconds=30))
@protect
def send_receipt(intent, staged_id):
    Effect.objects.create(intent=intent, kind="receipt")
    pass_trap("before a task's COMMIT")
    transaction.on_commit(lambda: pass_trap("after a task's COMMIT"))
