from unittest.mock import patch

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.urls import Resolver404, include, path, resolve, reverse
from django.utils import translation
from django.utils.datastructures import MultiValueDict

from django_idempotency.internals.django import urls


def view(request):
    pass


def test_a_rebuilt_pattern_has_all_attributes_of_the_original():
    patterns = [path("a/", view, {"shop": 1}, name="a")]
    resolver = path("b/", include((patterns, "app"), namespace="b"), {"shop": 2})
    assert vars(urls.with_view(patterns[0], view)) == vars(patterns[0])
    assert vars(urls.with_patterns(resolver, patterns)) | {"_local": None} == vars(resolver) | {"_local": None}
    assert all(map(urls.is_ordinary, [resolver, *patterns]))


def test_replaced_patterns_are_reversed_and_never_resolved():
    urlconf = (urls.ReverseOnly([path("a/", view)]),)
    assert reverse(view, urlconf) == "/a/"
    with pytest.raises(Resolver404):
        resolve("/a/", urlconf)


def test_the_first_reverse_lists_the_replaced_views_no_more_often_if_there_are_more():
    def count_listings(number):
        patterns = [path(f"{each}/", lambda request: None) for each in range(number)]
        with patch.object(MultiValueDict, "lists", autospec=True, side_effect=MultiValueDict.lists) as lists:
            assert reverse(patterns[0].callback, (urls.ReverseOnly(patterns),)) == "/0/"
        return lists.call_count

    assert count_listings(50) == count_listings(5) > 0


def test_replaced_patterns_are_reversed_in_each_language():
    urlconf = (urls.ReverseOnly(i18n_patterns(path("a/", view))),)
    for language in ("de", "fr", "de"):
        with translation.override(language):
            assert reverse(view, urlconf) == f"/{language}/a/"
