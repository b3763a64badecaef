"""The types beyond JSON that come back from a record as they were. Their names and forms are part of the format."""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

Value = TypeVar("Value")


@dataclass(frozen=True)
class ValueType:
    name: str
    encode: Callable[[Any], Any]
    decode: Callable[..., Any]
    details: Callable[[Any], list[str]] = lambda _: []
    """Returns further arguments for ``decode``, which have no place in the form that clients get."""


def _name_zone(value: datetime) -> list[str]:
    return [value.tzinfo.key] if isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key else []


def _read_datetime(text: str, zone: str | None = None) -> datetime:
    value = datetime.fromisoformat(text)
    if zone is None:
        return value
    # Not astimezone(), which moves a time that the clocks have skipped.
    readings = (value.replace(tzinfo=ZoneInfo(zone), fold=fold) for fold in (0, 1))
    return next((each for each in readings if each.utcoffset() == value.utcoffset()), value)


def _write_duration(value: timedelta) -> str:
    length = abs(value)
    return f"{'-' if value.days < 0 else ''}P{length.days}DT{length.seconds}.{length.microseconds:06}S"


def _read_duration(text: str) -> timedelta:
    length = timedelta(*map(int, re.findall(r"\d+", text)))
    return -length if text.startswith("-") else length


_BYTES = ValueType("bytes", lambda value: b64encode(value).decode(), b64decode)

_types: dict[type, ValueType] = {
    Decimal: ValueType("decimal", str, Decimal),
    UUID: ValueType("uuid", str, UUID),
    datetime: ValueType("datetime", datetime.isoformat, _read_datetime, _name_zone),
    date: ValueType("date", date.isoformat, date.fromisoformat),
    time: ValueType("time", time.isoformat, time.fromisoformat),
    timedelta: ValueType("duration", _write_duration, _read_duration),
    bytes: _BYTES,
    bytearray: _BYTES,
    memoryview: _BYTES,
}


def register_type(
    cls: type[Value], name: str, *, encode: Callable[[Value], Any], decode: Callable[[Any], Value]
) -> None:
    """Let values of a class come back from records with their type. Call it in ``AppConfig.ready()``.

    :param cls: the class. Its subclasses are stored in the same way.
    :param name: identifies the type in records, so keep it. It has a dot, as in ``shop.money``.
    :param encode: turns a value into anything that can be stored.
    :param decode: turns that into the value again.
    :raises ValueError: the name or the class is taken.
    """
    if "." not in name or not name.isprintable():
        raise ValueError(f"The name of a type is printable and has a dot, such as 'shop.money'. {name!r} is none.")
    if any(issubclass(plain, cls) for plain in (dict, list, tuple, str, bool, float)):
        raise ValueError(f"{cls.__name__} is stored as JSON. Register a class of your own.")
    for other, known in _types.items():
        if (other is cls) != (known.name == name):
            raise ValueError(f"{other.__name__} is registered as {known.name!r}. Each class has one name of its own.")
    _types[cls] = ValueType(name, encode, decode)


def type_of(value: object) -> ValueType | None:
    return next((_types[cls] for cls in type(value).__mro__ if cls in _types), None)


def type_named(name: str) -> ValueType | None:
    return next((each for each in _types.values() if each.name == name), None)
