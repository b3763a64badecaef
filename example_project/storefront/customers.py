"""Finds a customer exactly, so that the admin's search does not show staff the payment of somebody else."""

from django.contrib.auth import get_user_model
from django.contrib.auth.base_user import AbstractBaseUser
from django.db.models import Q, QuerySet, Value
from django.db.models.functions import Concat, Trim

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
