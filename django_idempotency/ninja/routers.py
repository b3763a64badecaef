"""Protect all operations of an API or a router that has got ``idempotent`` by Ninja's ``add_decorator()``."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial, reduce
from weakref import WeakKeyDictionary

from ninja import NinjaAPI
from ninja.operation import Operation

from ..core.policy import UNSAFE_METHODS, IdempotencyPolicy, PolicyError
from ..http.layers import ViewCallable, dotted_path, own_attribute
from ..http.validation import validate_name
from ..internals.ninja import declared_function, take_over_decorators
from .decorator import guard_run, idempotent, protect_function, show_contract, validate_function

_functions: WeakKeyDictionary[NinjaAPI, dict[tuple[str, str], ViewCallable]] = WeakKeyDictionary()
"""For each API, the function behind each name and HTTP method."""


def idempotency_exempt[Decorated: Callable[..., object]](function: Decorated) -> Decorated:
    """Leave an operation, such as a login, out of the protection of its API or router.

    Put it below ``@api.post(...)``. To leave out a whole router, pass it to the ``add_decorator()`` of that router.
    """
    function.idempotency_exempt = True  # type: ignore[attr-defined]
    return function


def _is_ours(decorator: object) -> bool:
    has_policy = isinstance(decorator, partial) and decorator.func is protect_function
    return has_policy or decorator in (idempotent, idempotency_exempt)


def _protect(decorators: Sequence[object], operation: Operation) -> None:
    """Guard an operation that writes. The decorators of its API come first, and those of its own router last."""
    function = declared_function(operation)
    if own_attribute(function, "has_idempotency_policy"):
        return
    if decorators[-1] is idempotency_exempt or own_attribute(function, "idempotency_exempt"):
        vars(operation)["idempotency_exempt"] = True
        return
    policies = [each.keywords["policy"] for each in decorators if isinstance(each, partial)]
    shared = reduce(IdempotencyPolicy.overridden, policies, IdempotencyPolicy())
    if shared.verify is not None:
        raise PolicyError("add_decorator() takes no verify, since some operations would lack it. Set it on each one.")
    methods = frozenset(operation.methods).intersection(shared.methods or UNSAFE_METHODS)
    if not methods:
        return
    validate_function(function)
    name = _name_endpoint(operation.api, function, methods, shared.endpoint)
    policy = replace(shared, methods=methods, endpoint=None)
    show_contract(policy, operation)
    vars(operation)["run"] = guard_run(operation.run, name, policy, origin=function)


def _name_endpoint(api: NinjaAPI, function: ViewCallable, methods: frozenset[str], prefix: str | None) -> str:
    """Return the name that ``@idempotent`` gives the function, unless the project has chosen a prefix.

    Nothing else may tell two functions apart. A route or an ``operation_id`` can change while clients retry, and a
    suffix that only shared names get would rename the first router of a factory when a deployment adds the second.
    """
    name = f"{prefix}.{function.__name__}" if prefix else dotted_path(function)
    known = _functions.setdefault(api, {})
    if any(known.setdefault((name, method), function) is not function for method in methods):
        raise TypeError(
            f"Two operations are named {name}, so they would share their keys. Rename one of the functions. If a "
            "factory makes them, let it give each router a name that never changes, such as 'invoices': "
            "router.add_decorator(idempotent(endpoint=name), mode='view'). For a router that is protected in "
            "production already, pass endpoint=None, which keeps its names."
        )
    if prefix is None:
        validate_name(function)  # Another API may have a router from the same factory.
    return name


take_over_decorators(_is_ours, _protect)
