"""Make two things of the arguments of an ``@once`` function: its key, and the JSON by which two calls are compared.

``build_reader`` fills a template such as ``"invoice-{order}"``, for the key or the tenant. ``as_compared`` writes the
JSON. One call can have several *spellings*: ``f(1)`` and ``f(1, n=0)`` mean the same if 0 is the default, and so do the
decimals 1.5 and 1.50. ``find_equivalents`` lists the spellings, so that a retry is not mistaken for another call.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, timezone
from decimal import MAX_PREC, Context, Decimal
from functools import partial
from inspect import BoundArguments, Parameter, Signature
from itertools import combinations, islice
from string import Formatter
from typing import Any
from urllib.parse import quote

from .keys import MAX_KEY_LENGTH, check_key, framed_digest
from .policy import PolicyError
from .values.codec import Encoded, decode, encode_arguments
from .values.documents import BeyondLimit, NotStorable, as_document
from .values.money import AMOUNTS, MONEY_TYPES, find_money_type

_IMPLICIT = frozenset({"self", "cls"})
_TYPES_WITH_SPELLINGS = ("decimal", "datetime")


def task_of(bound: BoundArguments) -> Any:
    """Return the task of Celery that a method or a bound function gets as its first argument, or None."""
    first = next(iter(bound.arguments.values()), None)
    # A Celery signature, such as task.s(), has apply_async too. Unlike a task, it is a dictionary.
    if hasattr(first, "apply_async") and not isinstance(first, dict):
        return first
    return None


def by_name(bound: BoundArguments) -> dict[str, Any]:
    """Return the arguments that say what to do, by name.

    This leaves out what differs in each delivery of a task: the task itself, and the context of Django.

    :raises TypeError: different calls would look the same.
    """
    named: dict[str, Any] = {}
    parameters = bound.signature.parameters
    task = task_of(bound)
    for name, value in bound.arguments.items():
        is_task = task is not None and value is task
        if is_task or _is_task_context(type(value)):
            continue
        if name in _IMPLICIT:
            raise TypeError(
                f"@once does not compare {name!r}, so two objects would share their keys. Put it on a function outside "
                "the class, and pass what identifies the object."
            )
        if parameters[name].kind is not Parameter.VAR_KEYWORD:
            named[name] = value
            continue
        other_parameters = parameters.keys() - {name}
        twice = value.keys() & other_parameters
        if twice:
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
    defaults = _find_defaults(signature)

    def complete(arguments: Mapping[str, Any]) -> Any:
        return _map_leaves({**defaults, **arguments}, _plain_if_json)

    if callable(given):
        return lambda arguments: given(**complete(arguments))
    if not isinstance(given, str):
        raise PolicyError(f"{option} must be a template such as 'invoice-{{order}}', or a callable, not {given!r}.")
    _validate_template(option, given, signature)

    def fill_template(arguments: Mapping[str, Any]) -> str:
        formatter = _Template(defaults, arguments)
        return formatter.vformat(given, (), complete(arguments))

    return fill_template


def _find_defaults(signature: Signature) -> dict[str, Any]:
    return {name: each.default for name, each in signature.parameters.items() if each.default is not each.empty}


def _map_leaves(value: Any, change: Callable[[Any], Any]) -> Any:
    """Return a copy of nested dictionaries and lists, with sorted keys and ``change`` applied to each other value."""
    if isinstance(value, dict):
        members = {}
        for name in sorted(value, key=_sort_name):
            members[_plain_if_json(name)] = _map_leaves(value[name], change)
        return members
    if isinstance(value, list | tuple):
        return [_map_leaves(each, change) for each in value]
    return change(value)


def _sort_name(name: object) -> str:
    return name if isinstance(name, str) else repr(name)  # A default can have any keys.


def _plain_if_json(value: object) -> Any:
    """Turn a member of ``TextChoices``, say, into its value. Other objects stay, so a key can name their attributes."""
    with suppress(NotStorable):
        return as_document(value, "argument")
    return value


def as_key(identifier: object) -> str:
    """Return the key for any identifier: itself if it is short ASCII, or else its beginning and its hash.

    :raises MalformedKey: it is empty, or no identifier.
    """
    if isinstance(identifier, Decimal | date):
        identifier = _spell(identifier)
    if not isinstance(identifier, str) or not identifier.strip():
        return check_key(identifier)
    text = str(identifier)
    if text.isascii() and text.isprintable() and len(text) <= MAX_KEY_LENGTH:
        return text
    quoted = quote(text, errors="surrogatepass")
    return f"{quoted[:180]}#{framed_digest(quoted).hex()}"


def as_compared(arguments: Mapping[str, Any], *, unified: bool = True, ignored: Collection[str] = ()) -> bytes:
    """Return the JSON by which calls are compared. A form has 1.5 and local time where a row has 1.50 and UTC.

    :param unified: write equal decimals, and equal times, in the same way.
    :param ignored: the names of types to treat as if they were not registered.
    :raises NotStorable: an argument has no conversion.
    """
    encoded = encode_arguments(arguments, ignored)
    if unified:
        ambiguous = [entry for entry in encoded.types if entry[1] in _TYPES_WITH_SPELLINGS]
        if ambiguous:
            # Only these values are decoded. All others stay JSON.
            values = decode(Encoded(encoded.document, ambiguous))
            encoded = encode_arguments(_map_leaves(values, _unify))
    return json.dumps(encoded.document).encode()


def _unify(value: object) -> object:
    with suppress(ArithmeticError):  # such as datetime.max in another zone
        if isinstance(value, Decimal):
            return value.normalize(Context(prec=MAX_PREC))
        if isinstance(value, datetime) and value.utcoffset() is not None:
            return value.astimezone(timezone.utc)
    return value


def _spell(value: Decimal | date) -> str:
    """Return one text for equal values, or each of their spellings would be a key of its own."""
    if isinstance(value, Decimal):
        return format(_refuse_endless(_unify(value)), "f")  # 100, not 1E+2
    return format(_unify(value))


_LARGEST_EXPONENT = 10_000


def _refuse_endless(value: Any) -> Any:
    """:raises BeyondLimit: it is a decimal such as 1e-999999999, whose digits would fill the memory."""
    if isinstance(value, Decimal) and abs(value.adjusted()) > _LARGEST_EXPONENT:
        raise BeyondLimit("A decimal in the key", f"has an exponent beyond {_LARGEST_EXPONENT}")
    return value


_MOST_SPELLINGS = 1024  # all of them for ten defaults


def find_spellings(arguments: Mapping[str, Any], signature: Signature) -> Iterator[dict[str, Any]]:
    """Yield the arguments of the calls that differ only in which defaults they spell out.

    Records have the arguments as they were passed, so that a function can get a new parameter with a default.
    """
    defaults = {}
    for name, default in _find_defaults(signature).items():
        with suppress(NotStorable):  # The default may be a sentinel, such as object().
            passed = arguments.get(name, default)
            if as_compared({name: passed}) == as_compared({name: default}):
                defaults[name] = default
    others = {name: value for name, value in arguments.items() if name not in defaults}
    for spelled in islice(_find_subsets(defaults), _MOST_SPELLINGS):
        yield others | spelled


def _find_subsets(defaults: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the smallest and largest subsets first, because most callers spell out few defaults, or nearly all."""
    count = len(defaults)
    sizes = sorted(range(count + 1), key=lambda size: min(size, count - size))
    for size in sizes:
        for subset in combinations(defaults.items(), size):
            yield dict(subset)


def find_equivalents(arguments: Mapping[str, Any], signature: Signature) -> Iterator[bytes]:
    """Yield each JSON that an earlier call with the same meaning may have been compared by."""
    for spelled in find_spellings(arguments, signature):
        for ignored in islice(_find_later_types(spelled), _MOST_REGISTRATIONS):
            for unified in (True, False):  # An earlier call may have passed str(amount).
                yield as_compared(spelled, unified=unified, ignored=ignored)


_MOST_REGISTRATIONS = 64  # all combinations of six types


def _find_later_types(arguments: Mapping[str, Any]) -> Iterator[frozenset[str]]:
    """Yield each set of types that the project may have registered only after the first call, first the empty set."""
    candidates: list[frozenset[str]] = [frozenset()]
    # The list grows in the loop: a class whose registration is ignored may show fields of further registered types.
    for ignored in candidates:
        try:
            names = _find_type_names(arguments, ignored)
        except NotStorable:
            continue
        yield ignored
        for name in sorted(names):
            is_of_project = "." in name
            candidate = ignored | {name}
            if is_of_project and candidate not in candidates:
                candidates.append(candidate)


def _find_type_names(arguments: Mapping[str, Any], ignored: Collection[str] = ()) -> set[str]:
    encoded = encode_arguments(arguments, ignored)
    return {name for _, name, *_ in encoded.types}


def _validate_template(option: str, template: str, signature: Signature) -> None:
    names = _list_parameters(signature)
    try:
        fields = [field for _, field, _, _ in Formatter().parse(template) if field is not None]
    except ValueError as error:
        raise PolicyError(f"{option}={template!r} is not a template: {error}.") from error
    if not fields:
        instead = f"a callable as {option}"
        if names:
            placeholder = "{" + names[0] + "}"
            instead = f"{option}='{template}-{placeholder}'"
        raise PolicyError(f"{option}={template!r} names no parameter, so all calls would share it. Write {instead}.")
    for field in fields:
        name = re.split(r"[.\[]", field)[0]
        require_parameter(name, signature, f"{option}={template!r}", "Write one of these in braces")


def require_parameter(name: str, signature: Signature, where: str, advice: str) -> None:
    """:raises PolicyError: no call of the function can have an argument of this name."""
    names = _list_parameters(signature)
    kwargs_name = None
    for parameter in signature.parameters.values():
        if parameter.kind is Parameter.VAR_KEYWORD:
            kwargs_name = parameter.name
    if name == kwargs_name:
        raise PolicyError(f"{where}: each argument in **{name} counts under its own name. Use those names.")
    if name not in names and kwargs_name is None:
        raise PolicyError(f"{where}: {name!r} is not an argument that says what to do. {advice}: {', '.join(names)}.")


def _list_parameters(signature: Signature) -> list[str]:
    return [name for name in signature.parameters if name not in _IMPLICIT]


class _Template(Formatter):
    def __init__(self, defaults: Mapping[str, Any], arguments: Mapping[str, Any]) -> None:
        self._arguments = arguments
        self._defaults = [each for each in defaults.values() if isinstance(each, Decimal | datetime)]

    def format_field(self, value: Any, format_spec: str) -> str:
        if format_spec or not isinstance(value, Decimal | datetime):
            return format(_refuse_endless(value), format_spec)
        # A default such as Decimal("1.50") keeps its own text, because records of format 2 have that in their keys.
        for default in self._defaults:
            if default == value:
                return str(default)
        return _spell(value)

    def get_field(self, field_name: str, args: Any, kwargs: Any) -> Any:
        value, argument_name = super().get_field(field_name, args, kwargs)
        if value is None or value == "":
            raise ValueError("An argument that is part of the key is empty, so different intents would share the key.")
        # If the project converts Money itself, records of format 3 may have such a key, so it stays allowed.
        if find_money_type(type(value)) in AMOUNTS and _needs_money_types(self._arguments):
            raise ValueError(
                f"The text of {{{field_name}}} depends on the language, so a retry could have another key. Write "
                f"{{{field_name}.amount}}-{{{field_name}.currency}}."
            )
        show = repr if isinstance(value, list | dict) else str
        _map_leaves(value, partial(_refuse_address, field_name, show))
        return value, argument_name


def _needs_money_types(arguments: Mapping[str, Any]) -> bool:
    used = _find_type_names(arguments)
    return any(known.name in used for known in MONEY_TYPES.values())


def _refuse_address(field_name: str, show: Callable[[object], str], value: object) -> None:
    if not isinstance(value, str) and " at 0x" in show(value):  # an address in memory
        raise ValueError(
            f"{{{field_name}}} is a method, a marker or an object without a text, so each retry would have another "
            "key. Pass a value, and write an item of a dictionary as {order[id]}."
        )
