"""What the admin's lists of payments share: they find and name a customer, and fit a telephone."""

import re
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.contrib.auth import get_user_model
from django.contrib.auth.base_user import AbstractBaseUser
from django.db.models import Model, Q, QuerySet
from django.http import HttpRequest

if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Any]
else:
    ModelAdmin = admin.ModelAdmin

NAMES = ("first_name", "last_name")


def list_customer_lookups(path: str) -> list[str]:
    """Return the ``search_fields`` for the user at this path, whose model may lack any of the usual fields."""
    model = get_user_model()
    lookups = {**dict.fromkeys(NAMES, "iregex"), "email": "iexact", model.USERNAME_FIELD: "iexact"}
    names = [field.name for field in model._meta.fields if field.name in lookups]  # noqa: SLF001 - documented by Django
    return [f"{path}__pk__iexact", *(f"{path}__{name}__{lookups[name]}" for name in names)]


def name_customer(user: AbstractBaseUser) -> str:
    """Return "Ann Lee (ann)", so that staff see why a search has found the row."""
    full_name = " ".join(getattr(user, name, None) or "" for name in NAMES).strip()
    return f"{full_name} ({user.get_username()})" if full_name else user.get_username()


class ListAdmin(ModelAdmin):
    """Searches for whole words. Django's own search finds Joanna Leeds for "Ann Lee", and customer 170 for "17".

    End each of the ``search_fields`` in ``__iexact``, or in ``__iregex`` if any word of the field may match.
    """

    search_help_text = "Whole words of a customer's name, or a whole username, e-mail address or id."

    class Media:
        css = {"all": ["payments/lists.css"]}  # noqa: RUF012 - as Django documents it

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Model], search_term: str
    ) -> tuple[QuerySet[Model], bool]:
        words = re.findall(r'[^\s",]+', search_term)
        for word in words:
            # Not \b, which differs between databases, and may take the é of René for the end of a word.
            pattern = rf"(^|[\s,-]){re.escape(word)}($|[\s,-])"
            matches = Q()
            for lookup in self.get_search_fields(request):
                matches |= Q((lookup, pattern if lookup.endswith("__iregex") else word))
            queryset = queryset.filter(matches)
        return queryset, bool(words)  # A join, such as with the refunds, may repeat a row.
