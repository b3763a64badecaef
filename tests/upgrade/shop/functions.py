"""Format 1 has no ``@once``, so this is imported on the first call."""

from datetime import date
from decimal import Decimal

from django_idempotency import operations
from django_idempotency.functions import once
from django_idempotency.operations import operation

from .effects import note, of


@once(key="{intent}")
def invoice(intent, amount):
    return {"number": note(intent, "run"), "lines": [amount, 1.5, None, "Zoë"]}


LOOKALIKE = [{"parameters": "0.30", "types": [[[], "decimal"]], "terms": {}}, 'typed:["1", [[[], "decimal"]]]']


@once(key="{intent}")
def lookalike(intent, amount=1):
    note(intent, "run")
    return LOOKALIKE


@once(key="{intent}")
def typed(intent, amount):
    return {"number": note(intent, "run"), "lines": [{"fee": Decimal("0.30"), "on": date(2027, 1, 1)}], "text": "\0"}


@once(key="{intent}")
def fee(intent):
    note(intent, "run")
    return Decimal("0.30")


@once(key="{intent}")
@operation("shop.fails_once")
def _fails_once(op, *, intent, typed, parameter):
    note(intent, "run")
    result = op.phase("reserve", lambda: Decimal("0.30") if typed == "result" else LOOKALIKE)
    if len(of(intent)["run"]) == 1:
        raise OSError
    return op.finish(lambda: repr([parameter, result]))


def fails_once(intent, typed=None, is_old=False):
    # As text, the amount has the same fingerprint, and format 2 gets as far as the record.
    amount = "0.3" if is_old else Decimal("0.3")
    return _fails_once(intent=intent, typed=typed, parameter=amount if typed == "parameter" else LOOKALIKE).data


def _refuse_once(intent):
    note(intent, "run")
    if len(of(intent)["run"]) == 1:
        raise operations.NotExecuted  # Only today's code gets here.


@once(key="{intent}")
@operation("shop.busy_bank", downstream_takes_keys=True)
def busy_bank(op, *, intent):
    op.call("send", lambda _: _refuse_once(intent))
    return op.finish(dict)
