"""The classes of django-money and py-moneyed. Neither package is imported before a record needs it."""

from __future__ import annotations

import sys
from importlib import import_module
from types import ModuleType
from typing import Any

from .registry import UnknownType, ValueType


def _load(module: str) -> ModuleType:
    try:
        return import_module(module)
    except ImportError as error:
        raise UnknownType(f"A record has a value of {module}. Install that package for this process too.") from error


def _write_money(money: Any) -> dict[str, Any]:
    return {"amount": money.amount, "currency": money.currency.code}


_DJANGO_MONEY = ValueType(
    "django-money",
    _write_money,
    lambda fields, places: _load("djmoney.money").Money(**fields, decimal_places=places),
    lambda money: [money.decimal_places],
)
_PLAIN_MONEY = ValueType("py-moneyed", _write_money, lambda fields: _load("moneyed").Money(**fields))
_CURRENCY = ValueType("currency", lambda currency: currency.code, lambda code: _load("moneyed").get_currency(code))

AMOUNTS = (_DJANGO_MONEY, _PLAIN_MONEY)

# The first class is a subclass of the second.
MONEY_TYPES = {
    ("djmoney.money", "Money"): _DJANGO_MONEY,
    ("moneyed", "Money"): _PLAIN_MONEY,
    ("moneyed", "Currency"): _CURRENCY,
}


def find_money_type(cls: type) -> ValueType | None:
    for (module, name), known in MONEY_TYPES.items():
        if issubclass(cls, getattr(sys.modules.get(module), name, ())):
            return known
    return None
