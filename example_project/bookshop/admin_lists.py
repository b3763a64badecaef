"""What the admin's lists of payments share: they find and name a customer, and fit a telephone."""

import re
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.contrib.auth import get_user_model
from django.contrib.auth.base_user import AbstractBaseUser
from django.db.models import Model, Q, QuerySet, Value
from django.db.models.functions import Concat, Trim
from django.http import HttpRequest

if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Any]
else:
    ModelAdmin = admin.ModelAdmin

NAMES = ("first_name", "last_name")


def list_user_fields(*names: str) -> list[str]:
    """Return those of the names that the user model has, because a custom one may lack any of the usual fields."""
    fields = {field.name for field in get_user_model()._meta.fields}  # noqa: SLF001 - documented by Django
    return [name for name in names if name in fields]


def find_customers(text: str) -> QuerySet[AbstractBaseUser]:
    """Return the users whose id, username, e-mail address or full name is exactly this text, in any case."""
    model = get_user_model()
    users = model.objects.all()
    fields = ["pk", model.USERNAME_FIELD, *list_user_fields("email")]
    if len(list_user_fields(*NAMES)) == len(NAMES):
        users = users.alias(searched_name=Trim(Concat("first_name", Value(" "), "last_name")))
        fields.append("searched_name")
    matches = Q()
    for field in fields:
        matches |= Q((f"{field}__iexact", text))
    return users.filter(matches)


def name_customer(user: AbstractBaseUser) -> str:
    """Return "Ann Lee (ann)", so that staff see why a search has found the row."""
    full_name = " ".join(getattr(user, name, None) or "" for name in NAMES).strip()
    return f"{full_name} ({user.get_username()})" if full_name else user.get_username()


class ListAdmin(ModelAdmin):
    """Lets long texts wrap, so that no column is cut off."""

    class Media:
        css = {"all": ["bookshop/lists.css"]}  # noqa: RUF012 - as Django documents it


class CustomerListAdmin(ListAdmin):
    """Searches so that staff do not refund the wrong customer.

    A text that names a customer exactly finds only the rows of such customers, so "Ann Lee" does not find Mary Ann
    Lee, and "17" does not find another's "order-17". Any other text is searched for as whole words. End each of the
    ``search_fields`` in ``__iexact``, or in ``__iregex`` if any word of the field may match.
    """

    customer_path: str
    """The lookup that leads from a row to its user, such as "order__owner"."""

    search_help_text = "A customer's id, username, e-mail address or name, or another whole id."

    def get_search_fields(self, request: HttpRequest) -> list[str]:
        lookups = {**dict.fromkeys(NAMES, "iregex"), "email": "iexact", get_user_model().USERNAME_FIELD: "iexact"}
        of_customer = [f"{self.customer_path}__{name}__{lookups[name]}" for name in list_user_fields(*lookups)]
        return [*super().get_search_fields(request), *of_customer]

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Model], search_term: str
    ) -> tuple[QuerySet[Model], bool]:
        text = " ".join(search_term.replace('"', " ").split())
        if text and (customers := find_customers(text)).exists():
            return queryset.filter(Q((f"{self.customer_path}__in", customers))), False

        words = text.replace(",", " ").split()
        for word in words:
            # Not \b, which differs between databases, and may take the é of René for the end of a word.
            pattern = rf"(^|[\s,-]){re.escape(word)}($|[\s,-])"
            matches = Q()
            for lookup in self.get_search_fields(request):
                matches |= Q((lookup, pattern if lookup.endswith("__iregex") else word))
            queryset = queryset.filter(matches)
        return queryset, bool(words)  # A join, such as with the refunds, may repeat a row.
