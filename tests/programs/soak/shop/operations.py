import time
from datetime import timedelta
from urllib.request import Request, urlopen

from django.conf import settings
from django.db import transaction

from django_idempotency.operations import operation
from django_idempotency.outbox import stage

from .models import Effect
from .tasks import send_receipt
from .traps import pass_trap

CALL_SECONDS = 2


@operation("shop.pay", downstream_takes_keys=True, call_timeout=timedelta(seconds=CALL_SECONDS))
def pay(op, *, intent):
    charged = op.call("charge", lambda key: charge(intent, key))
    return op.finish(lambda: book(intent, charged))


def charge(intent, key):
    with urlopen(Request(settings.BANK, intent.encode(), {"Idempotency-Key": key}), timeout=CALL_SECONDS) as response:
        charged = response.read().decode()
    pass_trap("after the charge")
    return charged


def book(intent, charged=None):
    booking = Effect.objects.create(intent=intent, kind="booking", release=settings.RELEASE)
    # Registered first, so that the worker dies before it sends the task.
    transaction.on_commit(lambda: pass_trap("after COMMIT"))
    if settings.PROTECTED:
        stage(send_receipt, intent)
    else:
        transaction.on_commit(lambda: send_receipt.delay(intent, None))
    time.sleep(0.2)  # so that duplicates and the primary's death meet open transactions
    pass_trap("before COMMIT")
    return {"booking": str(booking.pk), "charge": charged}
