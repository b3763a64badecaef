import pytest
from django.http import HttpResponse

ninja = pytest.importorskip("ninja")

from django_idempotency.internals import ninja as internals  # noqa: E402


def declare(function, **options):
    found = []
    internals.on_declaration(function, found.append)
    ninja.Router().post("/", **options)(function)
    found[0].api = ninja.NinjaAPI()
    return found[0]


def test_a_declared_function_is_known_as_one():
    def pay(request): ...

    assert not internals.is_declared(pay)
    declare(pay)
    assert internals.is_declared(pay)
    assert not internals.is_of_controller(pay)


def test_a_wrapper_has_the_parameters_of_its_function():
    def pay(request, key: "ninja.Header[str]"): ...
    def wrapper(*args, **kwargs): ...

    internals.copy_signature(pay, wrapper)
    assert internals.parameter_names(declare(wrapper)) == {"key"}


def test_only_the_copy_of_an_operation_has_other_checks(rf):
    operation = declare(lambda request: HttpResponse(), auth=lambda request: None)
    assert internals.copy_with_checks(operation, lambda request: None).run(rf.post("/")).status_code == 200
    assert internals.checks_of(operation)(rf.post("/")).status_code == 401


def test_only_the_copy_of_an_operation_has_another_handler_of_errors(rf):
    operation = declare(lambda request: HttpResponse(), auth=lambda request: None)
    handled = internals.handle_errors_by(operation, lambda request, error: HttpResponse(status=418))
    assert [each.run(rf.post("/")).status_code for each in (handled, operation)] == [418, 401]
