"""Lets a dataclass take a field that it had in format 1, without showing it in its signature."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from functools import wraps
from typing import Any, TypeVar

Class = TypeVar("Class", bound=type)


def former_field(
    name: str, *, translate: Callable[..., dict[str, Any]], read: Callable[[Any], object]
) -> Callable[[Class], Class]:
    """As a positional argument, the former field follows the present fields.

    :param translate: turns the arguments of the class into those that it takes now.
    :param read: returns the value of the former field for an instance.
    """

    def decorate(cls: Any) -> Any:
        init = cls.__init__
        names = [each.name for each in fields(cls)]
        names.append(name)

        @wraps(init)
        def translate_and_init(self: Any, *args: Any, **kwargs: Any) -> None:
            if name in kwargs or len(args) == len(names):
                positional = dict(zip(names, args, strict=False))
                kwargs = translate(**positional, **kwargs)
                args = ()
            init(self, *args, **kwargs)

        cls.__init__ = translate_and_init
        setattr(cls, name, property(read))
        return cls

    return decorate
