"""Read the effects of a test on one of several databases."""

from django.contrib.auth.models import Group


def groups(alias):
    return list(Group.objects.using(alias).values_list("name", flat=True))
