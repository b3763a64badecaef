from django.contrib.auth.decorators import login_required
from django.utils.decorators import method_decorator
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST

from django_idempotency.internals.django.decorators import (
    decorators_in,
    required_methods,
    view_inside,
    with_view_inside,
)


def view(request):
    pass


def test_the_decorators_of_method_decorator_are_found_innermost_first():
    assert decorators_in(method_decorator([never_cache, require_POST])(view)) == [require_POST, never_cache]
    assert decorators_in(never_cache(view)) == ()


def test_the_methods_of_require_http_methods_are_found():
    assert required_methods(require_POST(view)) == ["POST"]
    assert required_methods(never_cache(view)) is None


def test_a_decorator_of_django_can_be_copied_around_another_view(rf):
    layer = require_POST(old := lambda request: "old")
    copy = with_view_inside(layer, lambda request: "new")
    assert view_inside(layer) is view_inside(login_required(old)) is old
    assert (layer(rf.post("/")), copy(rf.post("/")), copy(rf.get("/")).status_code) == ("old", "new", 405)
