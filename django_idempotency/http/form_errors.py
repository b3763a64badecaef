"""Find the errors of the forms on a page, because its status does not show them."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from django.forms import BaseForm, BaseFormSet
from django.forms.formsets import DELETION_FIELD_NAME
from django.forms.utils import ErrorList
from django.http import HttpRequest

from ..internals.django.responses import has_been_validated


def find_form_errors(request: HttpRequest, context: object) -> Iterator[bool]:
    """Yield for each form on a page whether it has errors, if the view has read it from the body and validated it."""
    for value in _members(context):
        for form in (value, *_members(value)):  # A view can pass its forms in a list or a dictionary.
            if _is_a(ErrorList, form):
                # The admin wraps its forms, and lists the errors of all of them.
                yield bool(form)
            elif _is_validated(form, request) and not _is_deleted(form):
                yield _has_errors(form, request)


def _has_errors(form: Any, request: HttpRequest) -> bool:
    if not _is_a(BaseFormSet, form):
        return bool(form.errors)
    # A formset does not count the errors of a row that was to be deleted, even if its clean() has refused that.
    rows = (row for row in form.forms if _is_validated(row, request))
    return form.total_error_count() > 0 or any(DELETION_FIELD_NAME in row.errors for row in rows)


def _members(value: Any) -> Iterable[Any]:
    if _is_a(dict, value):
        # Only what is stored. Another mapping, or a method of a subclass, may compute values that no template needs.
        return list(dict.values(value))
    return value if _is_a((list, tuple), value) else ()


def _is_validated(value: Any, request: HttpRequest) -> bool:
    """Return ``True`` for a form or a serializer that the view has read from the body and validated.

    The errors of others say nothing about this request. A search form reads the query string. A form that was left
    empty has errors only because its template asks for them.
    """
    if _is_a((BaseForm, BaseFormSet), value):
        data = value.data if value.is_bound else None
    else:  # perhaps a serializer of the REST framework
        data = getattr(value, "initial_data", None) if hasattr(type(value), "is_valid") else None
    return data is not None and data is not request.GET and has_been_validated(value)


def _is_deleted(form: Any) -> bool:
    """Return ``True`` for a row of a formset that is to be deleted. Its errors do not keep the others from saving."""
    if not _is_a(BaseForm, form) or not form.prefix:
        return False
    cleaned = getattr(form, "cleaned_data", None)
    return isinstance(cleaned, Mapping) and bool(cleaned.get(DELETION_FIELD_NAME))  # clean() may return anything.


def _is_a(kind: type | tuple[type, ...], value: object) -> bool:
    """Do what isinstance() does, but do not evaluate a lazy object, which the template may never need."""
    return issubclass(type(value), kind)
