from datetime import timedelta
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from django.conf import settings
from django.db import transaction
from shop.models import Effect
from shop.tasks import send_receipt
from shop.traps import pass_trap

from django_idempotency.functions import once
from django_idempotency.operations import Declined, NotExecuted, System, operation
from django_idempotency.outbox import stage

BANKS = {
    "troubled": System("troubled"),
    "healthy": System("healthy", give_up_after=settings.GIVE_UP_AFTER),
}


@once(key="{intent}")
@operation(
    "checkout.pay",
    systems=list(BANKS.values()),
    downstream_takes_keys=True,
    call_timeout=settings.CALL_TIMEOUT,
    stale_after=timedelta(seconds=2),
)
def pay(op, *, intent):
    bank = intent.partition("-")[0]
    try:
        charged = op.call("charge", lambda key: charge(bank, intent, key, op.call_timeout), system=BANKS[bank])
    except Declined:
        return op.finish(dict, status=402)
    return op.finish(lambda: book(intent, charged))


def charge(bank, intent, key, timeout):
    headers = {"Idempotency-Key": key, "User-Agent": settings.SENDER}
    request = Request(f"{settings.BANK}{bank}/{intent}", headers=headers, method="POST")
    try:
        with urlopen(request, timeout=timeout) as response:
            charged = response.read().decode()
    except HTTPError as error:
        if error.code == 429:
            raise NotExecuted(retry_after=1) from error
        raise
    pass_trap("after the charge")
    return charged


def book(intent, charged):
    booking = Effect.objects.create(intent=intent, kind="booking", release=settings.RELEASE)
    # Registered first, so that the worker dies before it sends the task.
    transaction.on_commit(lambda: pass_trap("after COMMIT"))
    if settings.SENDS_RECEIPTS:
        stage(send_receipt, intent)
    pass_trap("before COMMIT")
    return {"booking": str(booking.pk), "charge": charged}
