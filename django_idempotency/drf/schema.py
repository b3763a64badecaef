"""Let drf-spectacular, if the project uses it, show the contract of protected views in its schema."""

from __future__ import annotations

import sys
from copy import copy
from inspect import getattr_static
from typing import TYPE_CHECKING, Any

from rest_framework.schemas.inspectors import ViewInspector

from ..core.policy import ResolvedPolicy
from ..http.openapi import PROBLEM, add_contract
from .policies import actions_of, find_policy

if TYPE_CHECKING:
    from drf_spectacular.openapi import AutoSchema as _Base
    from rest_framework.views import APIView
else:
    _Base = object


def show_contract(cls: type[APIView]) -> None:
    """Let each instance of a view class have a schema that shows the contract."""
    declared = getattr_static(cls, "schema")
    if isinstance(declared, ViewInspector) and _is_of_spectacular(cls.schema):
        cls.schema = _SchemaDescriptor(declared)  # type: ignore[assignment]


def _is_of_spectacular(schema: object) -> bool:
    module = sys.modules.get("drf_spectacular.openapi")
    return module is not None and isinstance(schema, module.AutoSchema)


class _SchemaDescriptor:
    """Adds the contract to whatever schema an instance of the view has, such as the one of its handler.

    The class of the view keeps the schema of the project. drf-spectacular derives the schema classes of handlers and
    subclasses from that one, and fails if it meets a class of ours twice.
    """

    def __init__(self, declared: Any) -> None:
        self._declared = declared

    def __get__(self, view: Any, owner: Any) -> Any:
        schema = self._declared.__get__(view, owner)
        if view is None or not _is_of_spectacular(schema):
            return schema
        extended = copy(schema)  # It keeps what the project has passed to it.
        extended.__class__ = type(schema.__class__.__name__, (_ContractSchema, schema.__class__), {})
        extended.view = view
        return extended

    def __set__(self, view: Any, schema: Any) -> None:
        self._declared.__set__(view, schema)


class _ContractSchema(_Base):
    """Goes in front of the schema class of a protected view."""

    def get_operation(self, path: str, path_regex: str, path_prefix: str, method: str, registry: Any) -> Any:
        operation = super().get_operation(path, path_regex, path_prefix, method, registry)
        if operation is not None and (policy := self._find_policy(method)) is not None:
            add_contract(operation, policy, _register_problem(registry))
        return operation

    def _find_policy(self, method: str) -> ResolvedPolicy | None:
        from drf_spectacular.drainage import warn

        view: Any = self.view
        handler = getattr(view, actions_of(view).get(method.lower(), method.lower()))
        try:
            return find_policy(view, method.lower(), handler, view.request)
        except Exception as error:  # noqa: BLE001 - code of the project, which expects a request
            warn(
                f"The schema lacks the idempotency key of this view, because its policy cannot be found without a "
                f"request: {error!r}. In get_idempotency_policy(), return the usual policy if the view has the "
                "attribute swagger_fake_view."
            )
            return None


def _register_problem(registry: Any) -> dict[str, Any]:
    """Add the schema of problem documents to the components, and return a reference to it."""
    from drf_spectacular.plumbing import ResolvedComponent

    component: Any = ResolvedComponent(  # type: ignore[no-untyped-call]
        "IdempotencyProblem", ResolvedComponent.SCHEMA, PROBLEM, "IdempotencyProblem"
    )
    registry.register_on_missing(component)
    ref: dict[str, Any] = component.ref
    return ref
