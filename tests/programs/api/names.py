"""The Python names that the docs promise, under their documented paths, wherever they are defined."""

import re
import sys
from dataclasses import fields, is_dataclass
from enum import Enum
from inspect import getsource, isclass, isfunction, isroutine, signature
from pkgutil import resolve_name
from typing import TypeAliasType, get_args, get_type_hints

PACKAGE = "django_idempotency"

# The docs name these in sentences only.
IN_PROSE = (f"{PACKAGE}.models.IdempotencyKey", f"{PACKAGE}.testing.fixtures.retry_safety")
# A project receives their instances and makes none, so their constructors are internal.
RECEIVED = {"Op", "Operation", "Record", "Report", "Sign"}
# Internal members, whose names the docs use for something else.
NAMESAKES = {"derived", "options", "prune"}


def find_documented(docs):
    """Yield path and object of each documented name that exists, and of its members that the docs mention."""
    text = "\n".join(page.read_text(encoding="utf-8") for page in sorted(docs.rglob("*.md")))
    paths = {*IN_PROSE, *re.findall(r"<!-- from source: api (\S+)", text)}
    for module, row in re.findall(rf"^\| `({PACKAGE}\b[\w.]*)` \| (`\w+`(?:, `\w+`)*)", text, re.MULTILINE):
        paths |= {f"{module}.{name}" for name in re.findall(r"\w+", row)}
    for module, names in re.findall(r"<!-- from source: brief ([a-z_.]+) (.+?) -->", text):
        paths |= {f"{module}.{name}" for name in names.split()}
    mentioned = set(re.findall(r"(?:`|[\w)\]]\.|def )([A-Za-z]\w*)", text)) - NAMESAKES
    for path in sorted(paths):
        try:
            target = resolve_name(":".join(path.rsplit(".", 1)))
        except (ImportError, AttributeError) as error:
            print(f"{path}: {error}", file=sys.stderr)
            continue
        yield path, target
        if isclass(target):
            yield from _find_members(path, target, mentioned)


def _find_members(path, cls, mentioned):
    if issubclass(cls, Enum):
        yield from ((f"{path}.{name}", member) for name, member in cls.__members__.items())
        return
    own, foreign = set(), set()
    for base in cls.__mro__:
        if is_ours(base):
            own |= {*vars(base), *re.findall(r"self\.(\w+)(?:: .+)? = ", getsource(base))}
        else:
            foreign |= set(vars(base))
    hints = get_type_hints(cls, localns=_find_deferred_types()) if is_dataclass(cls) else {}
    for name in sorted((own | set(hints)) & (mentioned | {"__call__"}) - foreign):
        member = getattr(cls, name, None)
        yield f"{path}.{name}", member if isroutine(member) else None
        # What is reached through a member, such as record.progress.open_call.
        hint = get_type_hints(member.fget).get("return") if isinstance(member, property) else hints.get(name)
        for each in (hint, *get_args(hint)):
            reached = each.__value__ if isinstance(each, TypeAliasType) else each
            if is_dataclass(reached) and name not in path.split("."):
                yield from _find_members(f"{path}.{name}", reached, mentioned)


def _find_deferred_types():
    """The package imports these only for type checkers, so that it starts faster."""
    return {"Progress": resolve_name(f"{PACKAGE}.core.progress.Progress")}


def is_ours(target):
    return target.__module__.partition(".")[0] == PACKAGE


def describe_names(documented):
    classes = {target: path for path, target in documented.items() if isclass(target)}
    for path, target in documented.items():
        yield f"{path} is {show(target)}" if isinstance(target, Enum) else f"{path} exists"
        if isclass(target):
            for base in target.__mro__[1:-1]:
                if base in classes or not is_ours(base):
                    yield f"{path} is a subclass of {classes.get(base, base.__name__)}"


def describe_signatures(targets):
    for path, target in targets.items():
        if not callable(target) or path.rpartition(".")[2] in RECEIVED:
            continue
        if isclass(target) and not isfunction(target.__init__):
            continue  # Built-in constructors have no signature.
        parameters = [
            (name, each.kind.name.lower(), _show_default(each)) for name, each in signature(target).parameters.items()
        ]
        yield path, parameters


def _show_default(parameter):
    if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
        return "nothing"  # For griffe, each parameter without a default is required.
    return None if parameter.default is parameter.empty else show(parameter.default)


def show(value):
    """Return a text that is the same in each process, and after the class of the value has moved or got a new field."""
    if isinstance(value, Enum):
        return repr(value.value)
    if isinstance(value, set | frozenset):
        return f"{{{', '.join(sorted(map(show, value)))}}}"
    if is_dataclass(type(value)):
        given = {
            each.name: show(getattr(value, each.name))
            for each in fields(value)
            if getattr(value, each.name) and getattr(value, each.name) != each.default
        }
        return f"{type(value).__name__}({given or ''})"
    return type(value).__name__ if " at 0x" in repr(value) else repr(value)
