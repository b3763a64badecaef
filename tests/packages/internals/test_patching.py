import inspect

import django
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.template import loader
from django.views import View

from django_idempotency.internals.patching import install, intercept


@pytest.mark.parametrize("patch", [install, intercept])
@pytest.mark.parametrize("owner", [View, View(), loader], ids=["class", "instance", "module"])
def test_a_patch_without_its_target_fails_and_names_the_release(patch, owner):
    with pytest.raises(ImproperlyConfigured, match=f"django {django.__version__} lacks _gone,"):
        patch(owner, "_gone", print)
    assert not hasattr(owner, "_gone")


def report(original, /, *args, **kwargs):
    return "seen", original(*args, **kwargs)


def test_an_intercepted_method_keeps_its_kind_and_is_patched_once():
    class Queue:
        def method(self, original):
            return original

        @classmethod
        def of_class(cls):
            return cls

        @staticmethod
        def static(number):
            return number

        async def awaited(self): ...

    class Child(Queue): ...

    for name in ("method", "of_class", "static", "awaited") * 2:
        intercept(Queue, name, report)
    child = Child()
    assert [child.method(original=1), child.of_class(), child.static(2)] == [("seen", 1), ("seen", Child), ("seen", 2)]
    assert inspect.iscoroutinefunction(child.awaited)
    assert [*inspect.signature(child.method).parameters] == ["original"]
