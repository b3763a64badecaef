"""The codec of arguments, parameters and results.

A value is stored as plain JSON, and beside it a list of the places that have another type. So no data of a user can be
taken for a type, a value that is JSON needs no list, and a client can get the JSON as it is.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import dataclass, field, fields, is_dataclass
from enum import Enum
from typing import Any

from .documents import DEEPEST, NOT_STORABLE, NotStorable, check_names, copy_leaf, require_room
from .errors import LoggableError
from .value_types import type_named, type_of


@dataclass(frozen=True, repr=False)
class Encoded:
    document: Any
    types: list[list[Any]]
    """Each is ``[place, name, *details]``. A place is a list of names and positions. Inner places come first."""


class UnknownType(LoggableError, LookupError):
    """A record has a type that this process has not registered."""


def encode(value: object, path: str, *, in_order: bool = True, for_column: bool = True) -> Encoded:
    """Return ``value`` as it is stored.

    :param path: the name of the value in an error, such as ``parameters``.
    :param in_order: sort members by name, because PostgreSQL does not keep their order.
    :param for_column: escape text that PostgreSQL refuses in JSON. Some clients cut an emoji in half.
    :raises NotStorable: a part has no conversion, or its conversion fails.
    """
    encoder = _Encoder(in_order, for_column)
    return Encoded(encoder.encode(value, path, (), DEEPEST), encoder.types)


def decode(encoded: Encoded) -> Any:
    """:raises UnknownType: a type is not registered. Nothing is ever imported by a stored name."""
    if not encoded.types:
        return encoded.document
    root = [deepcopy(encoded.document)]
    for place, name, *details in encoded.types:
        holder: Any = root
        way = [0, *place]
        for step in way[:-1]:
            holder = holder[step]
        holder[way[-1]] = _find_decoder(name)(holder[way[-1]], *details)
    return root[0]


def as_stored(value: object, path: str, *, in_order: bool = True) -> Any:
    """Return a copy of ``value`` as it will be read, so that the first run sees what a later one sees.

    :raises NotStorable: it cannot be stored, or would not come back.
    """
    encoded = encode(value, path, in_order=in_order)
    try:
        copy = decode(encoded)
    except Exception as error:
        raise NotStorable(f"{path} has a registered type whose decode raised {type(error).__name__}.") from error
    if encoded.types and encode(copy, path, in_order=in_order).document != encoded.document:
        raise NotStorable(f"{path} has a registered type whose decode does not undo its encode.")
    return copy


def _escape(text: str) -> str:
    return str.encode(text, "unicode_escape").decode()


def _unescape(text: str) -> str:
    return text.encode().decode("unicode_escape")


_DECODERS: dict[str, Callable[[Any], Any]] = {
    "float": float,
    "text": _unescape,
    "names": lambda members: {_unescape(name): member for name, member in members.items()},
}


def _find_decoder(name: str) -> Callable[..., Any]:
    if name in _DECODERS:
        return _DECODERS[name]
    if known := type_named(name):
        return known.decode
    raise UnknownType(f"A record has a value of the type {name!r}. Call register_type() for it in AppConfig.ready().")


@dataclass(repr=False)
class _Encoder:
    in_order: bool
    for_column: bool
    types: list[list[Any]] = field(default_factory=list)

    def encode(self, value: Any, path: str, place: tuple[str | int, ...], room: int) -> Any:
        known = type_of(value)
        if known is None and isinstance(value, str | int | float | None):
            return self._encode_leaf(value, path, place)
        require_room(room, path)
        if known is None and isinstance(value, dict):
            return self._encode_members(value, path, place, room - 1)
        if known is None and isinstance(value, list | tuple):
            return [self.encode(each, f"{path}[{at}]", (*place, at), room - 1) for at, each in enumerate(value)]
        document = self.encode(_convert(value, known.encode if known else _simplify, path), path, place, room - 1)
        if known:
            self.types.append([place, known.name, *known.details(value)])
        return document

    def _encode_leaf(self, value: object, path: str, place: tuple[str | int, ...]) -> Any:
        if isinstance(value, float) and not math.isfinite(value):
            self.types.append([place, "float"])
            return json.dumps(value)
        if not isinstance(value, str):
            return copy_leaf(value, path)
        if self.for_column and NOT_STORABLE.search(value):
            self.types.append([place, "text"])
            return _escape(value)
        return str.__str__(value)

    def _encode_members(self, value: dict[Any, Any], path: str, place: tuple[str | int, ...], room: int) -> Any:
        check_names(value, path)
        is_escaped = self.for_column and any(map(NOT_STORABLE.search, value))
        members = {_escape(name) if is_escaped else str.__str__(name): value[name] for name in value}
        document = {
            # Shortened, because each member copies the path, and a client may have chosen the name.
            name: self.encode(members[name], f"{path}.{name[:40]}", (*place, name), room)
            for name in (sorted(members) if self.in_order else members)
        }
        if is_escaped:
            self.types.append([place, "names"])
        return document


def _convert(value: object, conversion: Callable[[Any], Any], path: str) -> Any:
    what = f"{path} is a {type(value).__name__}"
    try:
        converted = conversion(value)
    except Exception as error:
        raise NotStorable(f"{what}, whose conversion raised {type(error).__name__}.") from error
    if converted is NotImplemented:
        raise NotStorable(f"{what}, which cannot be stored: convert it, such as to its id, or use register_type().")
    return converted


_CONVERSIONS = ("to_dict", "unicode_string")  # most SDKs, pydantic's URLs


def _with_json_containers(dumped: Any) -> Any:
    """Return the dump of a pydantic model with lists for sets, and texts for keys, as its JSON has them."""
    if isinstance(dumped, dict):
        members = {name if isinstance(name, str) else str(name): each for name, each in dumped.items()}
        if len(members) < len(dumped):
            raise ValueError("two keys have one text")
        return {name: _with_json_containers(each) for name, each in members.items()}
    if isinstance(dumped, set | frozenset):
        dumped = sorted(dumped, key=repr)
    return [*map(_with_json_containers, dumped)] if isinstance(dumped, list | tuple) else dumped


def _simplify(value: Any) -> Any:  # noqa: PLR0911 - one for each kind
    """Return an object by its usual conversion, which does not bring its class back, or NotImplemented."""
    if hasattr(type(value), "model_dump"):
        return _with_json_containers(value.model_dump())
    for method in _CONVERSIONS:
        if hasattr(type(value), method):
            return getattr(value, method)()
    if is_dataclass(type(value)):
        return {each.name: getattr(value, each.name) for each in fields(value)}
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Mapping):
        return dict(value)
    bases = {(cls.__module__, cls.__name__) for cls in type(value).__mro__}  # By name: core does not import Django.
    # Before a file is saved, its name says nothing about its content.
    if ("django.db.models.fields.files", "FieldFile") in bases and value._committed:  # noqa: SLF001
        return value.name
    return str(value) if ("django.utils.functional", "Promise") in bases else NotImplemented
