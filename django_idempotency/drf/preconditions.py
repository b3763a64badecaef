"""``PreconditionMixin``: ``ETag``, ``If-Match`` and ``If-None-Match`` for generic views (RFC 9110, section 13)."""

# ruff: noqa: SLF001 - Django documents these attributes of models.
from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import wraps
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured, ValidationError as InvalidValue
from django.db import IntegrityError, transaction
from django.db.models import F, IntegerField, Model
from django.utils.http import parse_etags
from rest_framework.exceptions import APIException, ValidationError
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSetMixin

from ..http.openapi import with_preconditions
from ..internals.rest_framework import with_method
from .objects import find_serializer, lookup_argument, write_alias
from .schema import show_contract

if TYPE_CHECKING:
    from rest_framework.generics import GenericAPIView

    _Base = GenericAPIView[Any]
else:
    _Base = object

_CHANGES = {"put": "update", "patch": "partial_update", "delete": "destroy"}


class PreconditionFailed(APIException):
    status_code = 412
    default_code = "precondition_failed"
    default_detail = "The object has another version. Get it again, and send its ETag in If-Match, with the quotes."


class PreconditionRequired(APIException):
    status_code = 428
    default_code = "precondition_required"
    default_detail = "Get the object, and send its ETag in If-Match."


_EXISTS = "The object exists. To change it, send its ETag in If-Match, and no If-None-Match."


# No docstring, which drf-spectacular would publish. The text is in docs/how-to/preconditions.md.
class PreconditionMixin(_Base):
    version_field = "version"
    precondition_required = False
    create_by_put = False

    _is_changing = False
    _last_serializer: Any = None

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if APIView in cls.__mro__[: cls.__mro__.index(PreconditionMixin)]:
            raise TypeError(f"{cls.__name__}: PreconditionMixin must come before the view among the base classes.")

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        # Not as methods: a router would offer each of them, and a handler of the project would come before the check.
        for name in _CHANGES.values() if isinstance(self, ViewSetMixin) else _CHANGES:
            if handler := getattr(self, name, None):
                setattr(self, name, self._make_conditional(handler))

    @classmethod
    def as_view(cls, *args: Any, **initkwargs: Any) -> Any:
        if not hasattr(cls, "get_queryset"):
            raise TypeError(f"{cls.__name__}: PreconditionMixin needs a GenericAPIView or a GenericViewSet.")
        show_contract(cls)
        return super().as_view(*args, **initkwargs)

    def get_serializer(self, *args: Any, **kwargs: Any) -> Any:
        serializer = self._last_serializer = super().get_serializer(*args, **kwargs)
        for field in getattr(serializer, "fields", {}).values():
            if field.source == self.version_field:  # A client that sends back what it has read would reset it.
                field.read_only, field.required = True, False
        return serializer

    def finalize_response(self, request: Request, response: Response, *args: Any, **kwargs: Any) -> Response:
        response = super().finalize_response(request, response, *args, **kwargs)
        if 200 <= response.status_code < 300 and not response.has_header("ETag") and self._is_about_one_object():
            instance = getattr(find_serializer(response) or self._last_serializer, "instance", None)
            if isinstance(instance, Model):
                response["ETag"] = self._tag_of(instance)
        return response

    def describe_preconditions(self, operation: dict[str, Any], method: str) -> dict[str, Any]:
        """Return an operation of an OpenAPI schema with the headers and the refusals."""
        is_list = method == "GET" and hasattr(self, "list") and not isinstance(self, ViewSetMixin)
        if is_list or not self._is_about_one_object():
            return operation
        return with_preconditions(operation, method, required=self.precondition_required, creates=self.create_by_put)

    def _is_about_one_object(self) -> bool:
        return not isinstance(self, ViewSetMixin) or self.action in ("create", "retrieve", *_CHANGES.values())

    def _find_version_field(self, instance: Model) -> IntegerField[Any, Any]:
        for field in instance._meta.get_fields():
            if field.name == self.version_field and isinstance(field, IntegerField) and not field.null:
                return field
        raise ImproperlyConfigured(
            f"{type(self).__name__}.version_field is {self.version_field!r}. It must name a field of "
            f"{type(instance).__name__} that always has an integer, such as PositiveIntegerField(default=1)."
        )

    def _tag_of(self, instance: Model) -> str:
        return f'"{self._find_version_field(instance).value_from_object(instance)}"'

    def _make_conditional(self, handler: Callable[..., Response]) -> Callable[..., Response]:
        @wraps(handler)
        def conditional(*args: Any, **kwargs: Any) -> Response:
            if self._is_changing:  # partial_update calls update.
                return handler(*args, **kwargs)
            self._is_changing = True
            try:
                return self._change(lambda: handler(*args, **kwargs))
            finally:
                self._is_changing = False

        return conditional

    def _change(self, handle: Callable[[], Response]) -> Response:
        wanted, unwanted = _read_tags(self.request, "If-Match"), _read_tags(self.request, "If-None-Match")
        if self.create_by_put and self.request.method == "PUT" and unwanted == {"*"} and wanted is None:
            return self._create()
        alias = write_alias(self)
        # The queryset may lock, which needs a transaction. Not the next one: SQLite lets it wait for other writers only
        # if it begins with a write.
        with transaction.atomic(using=alias):
            instance = self.get_object()
        present = {"*", self._tag_of(instance)}
        if wanted is not None and not wanted & present:
            raise PreconditionFailed
        if unwanted and unwanted & present:
            raise PreconditionFailed(_EXISTS)
        if wanted is None and self.precondition_required:
            raise PreconditionRequired
        with transaction.atomic(using=alias):
            self._raise_version(instance, alias, only_if_unchanged=bool(unwanted) or wanted not in (None, {"*"}))
            response = handle()
            if response.status_code >= 400:
                transaction.set_rollback(True, using=alias)
            return response

    def _raise_version(self, instance: Model, alias: str, *, only_if_unchanged: bool) -> None:
        """Compare, raise and lock in one statement, so that only one of the writers who have read a version passes."""
        field = self._find_version_field(instance)
        # Through a child of the field's model, Django would compare in one statement and write in another.
        row = field.model._base_manager.using(alias).filter(pk=field.model._meta.pk.value_from_object(instance))
        if only_if_unchanged:
            row = row.filter(**{field.name: field.value_from_object(instance)})
        if not row.update(**{field.name: F(field.name) + 1}):
            raise PreconditionFailed
        instance.refresh_from_db(using=alias)  # get_object() may return it again, as it does request.user.

    def _check_may_add(self) -> None:
        """Who may change need not be allowed to add. ``get_permissions()`` may go by the method or by the action."""
        creating: Any = copy(self)
        creating.request, creating.action = with_method(self.request, "POST"), "create"
        creating.check_permissions(creating.request)

    def _create(self) -> Response:
        self._check_may_add()
        model, alias = self.get_queryset().model, write_alias(self)
        chosen = self._read_chosen_id(model)
        taken = model._base_manager.using(alias).filter(**chosen)  # also by an object that this caller cannot see
        if taken.exists():
            raise PreconditionFailed(_EXISTS)
        serializer = self.get_serializer(data=self.request.data)
        try:
            serializer.is_valid(raise_exception=True)
            serializer.validated_data.update(chosen)
            with transaction.atomic(using=alias):
                getattr(self, "perform_create", type(serializer).save)(serializer)
        except (IntegrityError, ValidationError):
            if taken.exists():
                raise PreconditionFailed(_EXISTS) from None
            raise
        return Response(serializer.data, status=201)

    def _read_chosen_id(self, model: Any) -> dict[str, Any]:
        field = model._meta.pk if self.lookup_field == "pk" else model._meta.get_field(self.lookup_field)
        if not field.unique:
            raise ImproperlyConfigured(f"{type(self).__name__}.create_by_put needs a lookup_field with unique=True.")
        try:
            return {field.attname: field.clean(self.kwargs[lookup_argument(self)], None)}
        except InvalidValue as error:
            raise ValidationError({field.name: error.messages}) from error


def _read_tags(request: Request, header: str) -> set[str] | None:
    """Return the tags in a header, or None. Compression makes a tag weak, and it still names the same version."""
    value = request.headers.get(header)
    return None if value is None else {tag.removeprefix("W/") for tag in parse_etags(value)}
