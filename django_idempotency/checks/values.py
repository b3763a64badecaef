"""Warn of annotations that name a class which does not come back from a record."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import InitVar
from enum import Enum
from importlib import import_module
from inspect import Parameter, getmodule
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, ClassVar, Literal, Protocol, get_args, get_origin, get_type_hints

from django.apps import apps
from django.conf import settings
from django.core.checks import CheckMessage
from django.urls import get_resolver

from ..core.function_signatures import signature_of
from ..core.values.classes import can_rebuild, is_pydantic
from ..core.values.codec import KEPT_IN_CLASSES
from ..core.values.money import find_money_type
from ..core.values.registry import class_named, find_class_name, find_functions
from ..functions import registered_functions
from ..operations.discovery import load_operations
from .ids import build_message
from .occasions import Occasion, find_occasion

_JSON = (dict, list, str, bool, float, NoneType)


def check_annotations() -> Iterator[CheckMessage]:
    _import_functions()
    for name, definition in list(load_operations().items()):
        parameters = list(signature_of(definition.function).parameters.values())
        for each in parameters[1:]:  # The first one is op.
            yield from _judge(f"The parameter {each.name!r}", name, each.annotation, definition.function)
    for name, function in registered_functions().items():
        yield from _judge("The result", name, signature_of(function).return_annotation, function)


def _import_functions() -> None:
    if getattr(settings, "ROOT_URLCONF", None):
        _ = get_resolver().url_patterns  # This imports the views.
    # Nearly every command runs the checks. The others must not import modules that the project leaves to its workers.
    if find_occasion() in (Occasion.CHECK, Occasion.DEPLOYMENT):
        for app in apps.get_app_configs():
            with suppress(Exception):  # The app has no tasks, or they need what only a worker has.
                import_module(f"{app.name}.tasks")


def _judge(what: str, name: str, annotation: Any, function: Callable[..., Any]) -> Iterator[CheckMessage]:
    # One at a time, so that an annotation that cannot be resolved does not hide the others.
    annotated = SimpleNamespace(__annotations__={"it": annotation})
    module_globals = getattr(getmodule(function), "__dict__", {})
    hints = _resolve(annotated, module_globals)
    for cls in dict.fromkeys(_find_lost(hints, [], in_class=False)):
        yield build_message(
            "W062",
            f"{what} of {name!r} is declared with {cls.__name__}, which does not come back from a record. Even in the "
            "first run, such a value is converted or refused.",
            _advise(cls),
            name,
        )


def _advise(cls: type) -> str:
    if can_rebuild(cls):
        return f'Call register_type({cls.__name__}, "yourapp.{cls.__name__.lower()}") in AppConfig.ready().'
    if cls in KEPT_IN_CLASSES:
        return "Use a list, or a named tuple or dataclass for which you call register_type()."
    return "Use a plain value, such as an id or a dict, or call register_type() with encode and decode."


def _resolve(annotated: object, names: dict[str, Any] | None = None) -> list[Any]:
    with suppress(Exception):  # An annotation is any expression, and may name what only a type checker imports.
        return list(get_type_hints(annotated, names).values())
    return []


def _find_lost(hints: list[Any], seen: list[Any], *, in_class: bool) -> Iterator[type]:
    for hint in hints:
        cls = get_origin(hint) or hint
        if (hint, in_class) in seen or cls in (Any, ClassVar, InitVar, Parameter.empty):
            continue
        seen.append((hint, in_class))  # A class or an alias can contain itself.
        yield from _find_lost(_parts_of(hint), seen, in_class=in_class)
        if not isinstance(cls, type) or cls is UnionType:
            continue
        if issubclass(cls, dict) and hasattr(cls, "__total__"):  # a TypedDict, also that of typing_extensions
            yield from _find_lost(_resolve(cls), seen, in_class=in_class)
        elif not _comes_back(cls, in_class=in_class):
            yield cls
        elif find_class_name(cls) and not (is_pydantic(cls) or issubclass(cls, Enum)):
            yield from _find_lost(_resolve(cls), seen, in_class=True)


def _parts_of(hint: Any) -> list[Any]:
    if get_origin(hint) is Literal:
        return [type(each) for each in get_args(hint)]
    for attribute in ("__supertype__", "__value__"):  # of a NewType, and of an alias by the statement "type"
        with suppress(AttributeError, NameError):
            return [getattr(hint, attribute), *get_args(hint)]
    return list(get_args(hint))


def _comes_back(cls: Any, *, in_class: bool) -> bool:
    name = find_class_name(cls)
    if name:
        return class_named(name) is cls
    if find_functions(cls) or find_money_type(cls) or Protocol in cls.__bases__:
        return True
    if in_class and any(issubclass(kept, cls) for kept in KEPT_IN_CLASSES):
        return True
    return any(issubclass(kept, cls) for kept in _JSON)
