"""Find the operations behind a URL of Django Ninja."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ninja.operation import Operation, PathView

from ..http.layers import layers_of
from ..internals.python import closure_of


def find_operations(callback: Any) -> Iterator[Operation]:
    for layer in layers_of(callback):
        for value in closure_of(layer).values():
            yield from value.operations if issubclass(type(value), PathView) else ()
