from django.contrib.auth.models import Group

from django_idempotency.internals.django.querysets import (
    delete_without_signals,
    is_filtered,
    named_database,
    read_uncached,
)


def test_rows_are_deleted_by_one_statement_without_being_read(db, django_assert_num_queries):
    Group.objects.bulk_create(Group(name=name) for name in ("old", "new"))
    with django_assert_num_queries(1):
        assert delete_without_signals(Group.objects.using("default").filter(name="old")) == 1
    assert Group.objects.get().name == "new"


def test_only_using_names_the_database_of_a_queryset():
    assert named_database(Group.objects.using("reports")) == "reports"
    assert named_database(Group.objects) is None


def test_read_uncached_asks_the_database_although_the_queryset_has_its_rows(db):
    names = Group.objects.values_list("name", flat=True)
    assert list(names) == []
    Group.objects.create(name="new")
    assert read_uncached(names) == ["new"]


def test_a_queryset_is_filtered_only_if_it_has_a_condition():
    groups = Group.objects.order_by("name")
    narrowed = [groups.filter(name="a"), groups.exclude(name="a"), groups.none()]
    assert [is_filtered(rows) for rows in (groups, *narrowed)] == [False, True, True, True]
