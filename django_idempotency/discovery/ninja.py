"""Find the protected operations of Django Ninja."""

from __future__ import annotations

from ninja.openapi import views as openapi
from ninja.operation import Operation

from ..core.policy import UNSAFE_METHODS, IdempotencyPolicy
from ..http.layers import dotted_path, layers_of, own_attribute
from ..internals.ninja import authenticates, operations_in
from .decorators import has_unknown_decorator
from .views import Protection, ViewInUse, find_transactions


def find_protections(view: ViewInUse) -> list[Protection]:
    """Return the protections of the operations that share the URL of ``view``."""
    return [
        Protection(
            view=(name := dotted_path(operation.view_func)),
            policy=policy,
            endpoints=frozenset(
                (policy.endpoint or name, method) for method in operation.methods if method in (policy.methods or ())
            ),
            identity=id(policy),
            skips_decorator=not authenticates(operation) and has_unknown_decorator(operation.view_func),
            meant_for=UNSAFE_METHODS.intersection(operation.methods),
        )
        for operation in operations_in(layers_of(view.callback))
        if (policy := _find_policy(operation)) is not None
    ]


def find_outer_transactions(view: ViewInUse) -> dict[str, set[str]]:
    """Return for each protected operation the databases on which ``decorate_view`` puts ``atomic()`` around it."""
    protected = filter(_find_policy, operations_in(layers_of(view.callback)))
    return {dotted_path(each.view_func): find_transactions([*layers_of(each.run)], [each.run]) for each in protected}


def find_handlers(view: ViewInUse) -> dict[str, str]:
    """Return the name of the function for each method that a URL of Ninja takes, or nothing for other views."""
    if any(getattr(layer, "__module__", None) == openapi.__name__ for layer in layers_of(view.callback)):
        return {"GET": openapi.__name__}  # its pages with the documentation
    return {
        method: dotted_path(operation.view_func)
        for operation in operations_in(layers_of(view.callback))
        for method in operation.methods
    }


def _find_policy(operation: Operation) -> IdempotencyPolicy | None:
    policies = (own_attribute(layer, "idempotency_policy") for layer in layers_of(operation.run))
    return next((each for each in policies if isinstance(each, IdempotencyPolicy)), None)
