"""Let drf-spectacular, if the project uses it, show the contract of protected views in its schema."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from copy import copy
from typing import TYPE_CHECKING, Any

from rest_framework.settings import api_settings

from ..core.policy import ResolvedPolicy
from ..http.openapi import PROBLEM, add_contract
from .policies import actions_of, find_policy

if TYPE_CHECKING:
    from drf_spectacular.openapi import AutoSchema as _Base
    from rest_framework.views import APIView
else:
    _Base = object


def show_contract(cls: type[APIView]) -> None:
    """Extend the schema class of a view class.

    It is done in the class, because ``@extend_schema`` and extensions of the project replace what is set elsewhere.
    """
    own = type(cls.schema)  # reading it imports the class that DEFAULT_SCHEMA_CLASS names
    if "drf_spectacular.openapi" not in sys.modules:
        return
    from drf_spectacular.openapi import AutoSchema

    if not issubclass(own, AutoSchema):
        return
    if not issubclass(own, _ContractSchema):
        schema: Any = copy(cls.schema)  # with what the project has passed to it
        schema.__class__ = type(own.__name__, (_ContractSchema, own), {})
        cls.schema = schema
    _extend_handlers(cls)


def _extend_handlers(cls: Any) -> None:
    """Let the schema classes of handlers inherit from that of the view, if they have a base in common with it.

    Otherwise, drf-spectacular would join them, and name that base twice.
    """
    from drf_spectacular.drainage import get_view_method_names, isolate_view_method
    from drf_spectacular.plumbing import get_class

    of_view = type(cls.schema)
    own_bases = {*of_view.__mro__} - {*api_settings.DEFAULT_SCHEMA_CLASS.__mro__}
    if all(issubclass(each, _ContractSchema) for each in own_bases):
        return  # The project has none. The next line would evaluate each classproperty of the view.
    for name in get_view_method_names(cls):
        # @extend_schema leaves a class there, and @action(schema=...) an instance.
        described = get_class(getattr(getattr(cls, name), "kwargs", {}).get("schema"))
        if own_bases.intersection(described.__mro__) and not issubclass(described, of_view):
            bases = (of_view,) if issubclass(of_view, described) else (described, of_view)
            handler = isolate_view_method(cls, name)  # type: ignore[no-untyped-call]
            handler.kwargs["schema"] = type(described.__name__, bases, {})
    # A subclass that was routed earlier inherits the handlers that have changed now.
    for subclass in _find_routed_subclasses(cls):
        _extend_handlers(subclass)


def _find_routed_subclasses(cls: Any) -> Iterator[Any]:
    for subclass in cls.__subclasses__():
        if isinstance(vars(subclass).get("schema"), _ContractSchema):
            yield subclass
        else:
            yield from _find_routed_subclasses(subclass)


class _ContractSchema(_Base):
    """Goes in front of the schema class of a protected view."""

    def __get__(self, view: Any, owner: Any) -> Any:
        # A schema remembers its view, so threads cannot share one. The default of the REST framework is new each time.
        return super(_ContractSchema, self if view is None else copy(self)).__get__(view, owner)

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
