"""What the REST framework does not document."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from django.http import HttpRequest
from rest_framework.permissions import AND, OR, OperandHolder
from rest_framework.request import Request, clone_request


def django_request(request: Request) -> HttpRequest:
    """Return the request inside. The wrapper passes on only what is read, and would parse the body."""
    return request._request


def evaluate_permission(permission: Any, holds: Callable[[Any], bool]) -> bool:
    """Apply ``holds`` to the classes in ``A | B`` and ``A & B``. Only a request could evaluate them otherwise."""
    if not isinstance(permission, OperandHolder):
        return holds(permission)
    operator: Any = permission.operator_class
    results = (evaluate_permission(each, holds) for each in (permission.op1_class, permission.op2_class))
    return any(results) if operator is OR else all(results)


def find_operands(permissions: Iterable[Any]) -> Iterator[Any]:
    """Yield the instances of permissions, also those in ``A | B`` and ``A & B``."""
    for permission in permissions:
        if type(permission) in (AND, OR):
            yield from find_operands([permission.op1, permission.op2])
        else:
            yield permission


def with_method(request: Request, method: str) -> Request:
    """Return a copy of the request with another method, to ask permissions about."""
    return clone_request(request, method)
