"""Lets a dataclass take a field that it had in format 1, without showing it in its signature."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from functools import wraps
from typing import Any, TypeVar

Class = TypeVar("Class", bound=type)


def former_field(name: str) -> Callable[[Class], Class]:
    """:param name: one of ``compat.fields.FIELDS``. As a positional argument, it follows the present fields."""

    def load() -> Any:
        from ..compat.fields import FIELDS

        return FIELDS[name]

    def decorate(cls: Any) -> Any:
        init = cls.__init__
        names = [each.name for each in fields(cls)]
        names.append(name)

        @wraps(init)
        def translate_and_init(self: Any, *args: Any, **kwargs: Any) -> None:
            if name in kwargs or len(args) == len(names):
                positional = dict(zip(names, args, strict=False))
                kwargs = load().translate(**positional, **kwargs)
                args = ()
            init(self, *args, **kwargs)

        cls.__init__ = translate_and_init
        setattr(cls, name, property(lambda self: load().read(self)))
        return cls

    return decorate
