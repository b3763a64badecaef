from functools import wraps

import wrapt
from django.views.decorators.http import require_POST

from django_idempotency.internals import python


def test_a_closure_is_read_without_its_unset_variables():
    def inner():
        return early, late

    early = 1
    assert python.closure_of(inner) == {"early": 1}
    late = 2
    assert python.closure_of(inner) == {"early": 1, "late": 2}


def test_wraps_does_not_hide_the_module_of_a_decorator():
    assert python.defining_module(require_POST(lambda request: None)) == require_POST.__module__
    assert python.defining_module(wraps(require_POST)(lambda: None)) == __name__


def test_a_proxy_of_wrapt_belongs_to_the_module_of_its_wrapper():
    def check(wrapped, instance, args, kwargs): ...

    proxy = wrapt.FunctionWrapper(require_POST(lambda request: None), check)
    assert python.defining_module(proxy) == __name__
    assert python.wrapper_of(proxy) is check
    assert python.wrapper_of(wrapt.ObjectProxy(proxy)) is None


def test_code_shows_what_inner_functions_name():
    def outer():
        def inner(request):
            request.shop = request.headers["Host"]  # get_host

    assert python.has_name([outer], "headers")
    assert not python.has_name([outer], "Host")


def test_a_method_that_calls_super_is_told_from_one_that_does_not():
    class Child(dict):
        def copy(self):
            return super().copy()

    assert python.calls_super(Child.copy)
    assert not python.calls_super(lambda self: None)
