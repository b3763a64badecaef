"""Guess what the middleware of a project does, by the names in its compiled code."""

from __future__ import annotations

from collections.abc import Iterator
from types import CodeType, FunctionType
from typing import Any

from django.conf import settings
from django.db.transaction import Atomic
from django.utils.module_loading import import_string

from ..http.layers import layers_of
from ..internals.python import assigned_attributes, codes_of, words_of


def middleware_in_use() -> Iterator[Any]:
    for path in settings.MIDDLEWARE:
        try:
            yield import_string(path)
        except ImportError:  # Django reports it when the server starts.
            continue


def opens_transaction(middleware: Any) -> bool:
    return getattr(middleware, "atomic", True) and (  # the switch of django-reversion
        any(isinstance(layer, Atomic) for layer in layers_of(middleware.__call__))
        or any({"atomic", "get_response"} <= words_of(code) for code in _codes(middleware))
    )


def is_set_by_middleware(attribute: str) -> bool:
    return any(attribute in assigned_attributes(code) for code in _codes(*middleware_in_use()))


def is_host_read_by_middleware() -> bool:
    ways = ({"get_host"}, {"HTTP_HOST"}, {"SERVER_NAME"}, {"headers", "Host"}, {"headers", "host"})
    return any(way <= words for words in map(words_of, _codes(*middleware_in_use())) for way in ways)


def _codes(*middleware: Any) -> Iterator[CodeType]:
    for owner in (owner for each in middleware for owner in getattr(each, "__mro__", (each,))):
        if owner.__module__.startswith("django."):
            continue  # Its own only validates the host.
        for member in vars(owner).values() if isinstance(owner, type) else (owner,):
            if type(member) in (FunctionType, classmethod, staticmethod):  # isinstance() would evaluate a lazy object.
                yield from codes_of(layers_of(getattr(member, "__func__", member)))
