"""Format 1 has no ``@once``, so this is imported on the first call."""

from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import cache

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
@operation("shop.fails_once")
def _fails_once(op, *, intent, parameter):
    note(intent, "run")
    result = op.phase("reserve", lambda: LOOKALIKE)
    if len(of(intent)["run"]) == 1:
        raise OSError
    return op.finish(lambda: repr([parameter, result]))


def fails_once(intent):
    return _fails_once(intent=intent, parameter=LOOKALIKE).data


@once(key="{intent}")
@operation("shop.sign_up")
def sign_up(op, *, intent, account):
    """The first run fails after its first phase."""
    op.phase("reserve", lambda: note(intent, "reserve"))
    note(intent, "run")
    if len(of(intent)["run"]) == 1:
        raise OSError
    return op.finish(lambda: note(intent, "finish"))


def _refuse_once(intent):
    note(intent, "run")
    if len(of(intent)["run"]) == 1:
        raise operations.NotExecuted  # Only today's code gets here.


@once(key="{intent}")
@operation("shop.busy_bank", downstream_takes_keys=True)
def busy_bank(op, *, intent):
    op.call("send", lambda _: _refuse_once(intent))
    return op.finish(dict)


def _turn_away(_key):
    raise operations.NotExecuted


@cache
def _declare_giving_up():
    """Not on import, because earlier formats lack the option."""

    @once(key="{intent}")
    @operation("shop.gives_up", give_up_after=timedelta(milliseconds=1))
    def pay(op, *, intent):
        with suppress(operations.Declined):
            op.call("send", _turn_away)
        note(intent, "run")
        if len(of(intent)["run"]) == 1:
            raise OSError
        return op.finish(lambda: "declined", status=402)

    return pay


def gives_up(intent):
    """The first run is turned away, the second gives up and fails, and the third finishes."""
    return _declare_giving_up()(intent=intent).data
