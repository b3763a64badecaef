"""Read the arguments of a function, and make a text of them, such as a key."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from inspect import BoundArguments, Parameter, Signature, signature
from string import Formatter
from typing import Any

from .documents import NotStorable, as_document
from .policy import PolicyError

_IMPLICIT = frozenset({"self", "cls"})


def task_of(bound: BoundArguments) -> Any:
    """Return the task of Celery that a method or a bound function gets as its first argument, or None."""
    first = next(iter(bound.arguments.values()), None)
    # The signature of a task has this method too, and is a dictionary.
    return first if hasattr(first, "apply_async") and not isinstance(first, dict) else None


def by_name(bound: BoundArguments) -> dict[str, Any]:
    """Return the arguments that say what to do, by name.

    This leaves out what differs in each delivery of a task: the task itself, and the context of Django.

    :raises TypeError: different calls would look the same.
    """
    named: dict[str, Any] = {}
    parameters, task = bound.signature.parameters, task_of(bound)
    for name, value in bound.arguments.items():
        if (value is task and task is not None) or _is_task_context(type(value)):
            continue
        if name in _IMPLICIT:
            raise TypeError(
                f"@once does not compare {name!r}, so two objects would share their keys. Put it on a function outside "
                "the class, and pass what identifies the object."
            )
        if parameters[name].kind is not Parameter.VAR_KEYWORD:
            named[name] = value
            continue
        if twice := value.keys() & parameters.keys() - {name}:
            raise TypeError(f"@once: two arguments can have the name {', '.join(twice)}.")
        named |= value
    return named


def _is_task_context(cls: type) -> bool:
    return cls.__name__ == "TaskContext" and cls.__module__.startswith(("django.tasks.", "django_tasks."))


def build_reader(option: str, given: object, signature: Signature) -> Callable[[Mapping[str, Any]], str]:
    """Return a function that makes a text from the arguments of a call.

    :param option: the name of ``given`` in an error.
    :param given: a template such as ``"invoice-{order}"``, or a callable that gets the arguments by name.
    :param signature: the signature of the function.
    :raises PolicyError: the template does not fit the function.
    """
    optional = [each for each in signature.parameters.values() if each.default is not each.empty]
    defaults = {each.name: _read_default(each) for each in optional}
    if callable(given):
        return lambda arguments: given(**{**defaults, **arguments})
    if not isinstance(given, str):
        raise PolicyError(f"{option} must be a template such as 'invoice-{{order}}', or a callable, not {given!r}.")
    _validate_template(option, given, signature)
    return lambda arguments: _Template().vformat(given, (), {**defaults, **arguments})


def _read_default(parameter: Parameter) -> Any:
    """Return the default as the same value is read if it is passed. A marker for "not given" stays as it is."""
    with suppress(NotStorable):
        return as_document(parameter.default, parameter.name)
    return parameter.default


def _validate_template(option: str, template: str, signature: Signature) -> None:
    names = _names_of(signature)
    try:
        fields = [field for _, field, _, _ in Formatter().parse(template) if field is not None]
    except ValueError as error:
        raise PolicyError(f"{option}={template!r} is not a template: {error}.") from error
    if not fields:
        instead = f"{option}='{template}-{{{names[0]}}}'" if names else f"a callable as {option}"
        raise PolicyError(f"{option}={template!r} names no parameter, so all calls would share it. Write {instead}.")
    for field in fields:
        name = re.split(r"[.\[]", field)[0]
        require_parameter(name, signature, f"{option}={template!r}", "Write one of these in braces")


def require_parameter(name: str, signature: Signature, where: str, advice: str) -> None:
    """:raises PolicyError: no call of the function can have an argument of this name."""
    names = _names_of(signature)
    others = next((each.name for each in signature.parameters.values() if each.kind is Parameter.VAR_KEYWORD), None)
    if name == others:
        raise PolicyError(f"{where}: each argument in **{name} counts under its own name. Use those names.")
    if name not in names and others is None:
        raise PolicyError(f"{where}: {name!r} is not an argument that says what to do. {advice}: {', '.join(names)}.")


def _names_of(signature: Signature) -> list[str]:
    return [name for name in signature.parameters if name not in _IMPLICIT]


class _Template(Formatter):
    def get_field(self, field_name: str, args: Any, kwargs: Any) -> Any:
        found = super().get_field(field_name, args, kwargs)
        if found[0] is None or found[0] == "":
            raise ValueError("An argument that is part of the key is empty, so different intents would share the key.")
        if not isinstance(found[0], str | list | dict) and " at 0x" in str(found[0]):  # an address in memory
            raise ValueError(
                f"{{{field_name}}} is a method or a marker, so each retry would have another key. Pass a value, and "
                "write an item of a dictionary as {order[id]}."
            )
        return found


def signature_of(function: Callable[..., Any]) -> Signature:
    """Return a signature, even if an annotation names something that is imported only under ``TYPE_CHECKING``."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return signature(function, annotation_format=Format.FORWARDREF)
    return signature(function)


def find_misfit(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> str | None:
    """Return why the signature of a function does not take these arguments, or None."""
    try:
        signature_of(function).bind(*args, **kwargs)
    except TypeError as error:
        return str(error)
    except ValueError:  # It has no signature, as what async_to_sync() returns.
        return None
    return None
