import pytest
from django.urls import Resolver404, include, path, resolve, reverse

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
