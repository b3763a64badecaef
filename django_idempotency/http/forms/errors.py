"""Find the errors of the forms on a page, because the page's status does not show them.

The template's context is searched before the rendering, because rendering validates even forms that the view ignores.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum, auto
from typing import Any

from django.forms import BaseForm, BaseFormSet
from django.forms.formsets import DELETION_FIELD_NAME
from django.forms.utils import ErrorList
from django.http import HttpRequest, HttpResponse, QueryDict
from django.template import loader

from ...internals.patching import intercept
lazy from ...claims.base import Claim, find_current_claim
lazy from ...internals.django.responses import has_been_validated


class FormErrors(Enum):
    """Which of the forms that a page shows again have errors."""

    NONE = auto()
    SOME = auto()
    """The view may have saved the others, or the other rows of an uploaded file whose rows it checks by a form."""
    ALL = auto()


def find_form_errors(request: HttpRequest, response: object, claim: Claim) -> FormErrors:
    """Call this before rendering the response."""
    if not isinstance(response, HttpResponse) or response.status_code not in (200, 400, 422):
        return FormErrors.NONE
    have_errors = _search_page(request, response, claim)
    if not any(have_errors):
        return FormErrors.NONE
    return FormErrors.ALL if all(have_errors) else FormErrors.SOME


def _search_page(request: HttpRequest, response: HttpResponse, claim: Claim) -> list[bool]:
    renderer = getattr(response, "accepted_renderer", None)
    # Do not test for text/html. The browsable API has that type too, and its data may list errors after a success.
    is_drf_page = getattr(renderer, "format", None) == "html" or hasattr(renderer, "get_template_context")
    context = getattr(response, "data" if is_drf_page else "context_data", None)
    if context is not None or not getattr(response, "is_rendered", True):
        return [*_search_context(request, context)]
    for text, have_errors in claim.form_pages:
        if text.encode(response.charset, "replace") == response.content:  # The view may also have rendered a mail.
            return have_errors
    return []


def watch_rendering() -> None:
    """Search the context that ``render()`` passes to ``render_to_string()``, because its response does not keep it."""
    intercept(loader, "render_to_string", _search_and_render)


def _search_and_render(
    render_to_string: Callable[..., str],
    template_name: str | list[str],
    context: Mapping[str, object] | None = None,
    request: HttpRequest | None = None,
    using: str | None = None,
) -> str:
    claim = find_current_claim()
    have_errors = [*_search_context(request, context)] if claim and request is not None else []
    text = render_to_string(template_name, context, request, using)
    if claim and have_errors:
        claim.form_pages += ((text, have_errors),)
    return text


def _search_context(request: HttpRequest, context: object) -> Iterator[bool]:
    """Yield for each form whether it has errors, if the view has read it from the body and validated it."""
    for value in _members(context):
        for form in (value, *_members(value)):  # A view can pass its forms in a list or a dictionary.
            if _is_a(ErrorList, form):
                # The admin wraps its forms, and lists the errors of all of them.
                yield bool(form)
            elif _is_validated(form, request) and not _is_deleted(form):
                yield _has_errors(form, request)
                # A form with other data may check one row of an uploaded file. The view may have saved the other rows.
                if _is_a(BaseForm, form) and not _is_a(QueryDict, form.data):
                    yield False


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

    The errors of other forms say nothing about this request. For example, a search form reads the query string, and a
    form that the view has not validated gets errors only because its template asks for them.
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
