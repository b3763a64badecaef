"""A process that passes values through a function and an operation, and prints what it gets. See test_values.py."""

import json
import sys
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from importlib.util import find_spec
from typing import Any, NamedTuple

import django
from django.core.management import call_command

django.setup()

from django_idempotency import register_type  # noqa: E402 - some of these import models
from django_idempotency.functions import once  # noqa: E402
from django_idempotency.operations import operation  # noqa: E402

from .commands import age_claims  # noqa: E402


class Verdict(Enum):
    DECLINED = "declined"


class Line(NamedTuple):
    price: Decimal


@dataclass
class Box:
    content: Any


@dataclass
class Fee:
    cents: int


SHARED = {"typed": [Fee(1), {"\0": b"a"}, [{"price": Decimal("1.50")}] * 500]}
CHANGED = {"classes": [Verdict.DECLINED, Box(Line(Decimal("1.50")))], "long": {"k" * 1000: ["\0", Decimal(1)] * 50}}
NEW: dict[str, Any] = {"keys": {17: 2}}
if find_spec("djmoney"):
    from djmoney.money import Money

    NEW["money"] = Money("1.50", "EUR")
VALUES = SHARED | CHANGED | NEW

version, writer = sys.argv[1:3]
old_knows_all_values = int(sys.argv[3]) >= 4
runs = []


@once(key="{writer}-{value}", name="argument")
def take(writer, value):
    runs.append("argument")


@once(key="{writer}-{name}", name="result")
def give(writer, name):
    runs.append(name)
    return VALUES[name]


@once(key="{writer}-{name}")
@operation("step")
def resume(op, *, writer, name):
    runs.append(f"operation {name}")
    result = op.phase("reserve", lambda: VALUES[name])
    if version == writer:
        raise OSError
    return op.finish(lambda: result)


def attempt(function, name):
    try:
        result = function(writer=writer, name=name)
    except Exception as error:  # noqa: BLE001 - the test judges it
        return type(error).__name__
    return repr(getattr(result, "data", result))


register_type(Fee, "shop.fee", encode=lambda fee: fee.cents, decode=Fee)
if version == "new" or old_knows_all_values:
    for cls in (Verdict, Line, Box):
        register_type(cls, f"shop.{cls.__name__}")
call_command("migrate", verbosity=0)
age_claims()
names = VALUES if old_knows_all_values else SHARED | CHANGED
take(writer, SHARED | CHANGED)
report = {
    "results": {name: attempt(give, name) for name in names},
    "steps": {name: attempt(resume, name) for name in names},
    "runs": runs,
}
print(json.dumps(report))
