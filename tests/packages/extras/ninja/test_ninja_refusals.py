"""After a refusal, an operation of Django Ninja keeps the writes that it would keep without a key."""

import pytest
from django.contrib.auth.models import Permission
from django.core.exceptions import PermissionDenied
from django.db import IntegrityError

from django_idempotency.ninja import idempotent
from tests.acceptance.scenarios.site import Handling, assert_replays, records, rows
from tests.acceptance.scenarios.table import api_exception, raises

from .ninja_helpers import add_api
from .ninjas import async_operation, operation

pytestmark = pytest.mark.usefixtures("committed")
both_kinds = pytest.mark.parametrize("way", [operation, async_operation])


@both_kinds
@pytest.mark.parametrize("error", [lambda: api_exception(403), PermissionDenied], ids=["of Ninja", "of Django"])
def test_a_raised_refusal_is_recorded_with_its_write(site, way, error):
    site.add(way(Handling(raises(error)), {}))
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, rows()) == (403, 1)


def test_atomic_requests_commits_what_ninja_has_answered(site, in_atomic_requests):
    in_atomic_requests()
    site.add(operation(Handling(raises(lambda: api_exception(403))), {"required": False}))
    assert [site.send(key).status_code for key in (None, "key", "key")] == [403] * 3
    assert rows() == 2


@both_kinds
@pytest.mark.parametrize(("status", "recorded"), [(402, 1), (403, 0)])
def test_rollback_on_exception_undoes_the_write(site, way, status, recorded):
    site.add(way(Handling(raises(lambda: api_exception(status))), {"rollback_on_exception": True}))
    assert (site.send().status_code, rows(), records()) == (status, 0, recorded)


def test_a_missing_parent_gets_the_answer_of_the_projects_exception_handler(site):
    api, mount = add_api(site)
    api.add_exception_handler(IntegrityError, lambda request, error: api.create_response(request, {}, status=400))

    @api.post("/children")
    @idempotent(endpoint="children")
    def add_child(request):
        Permission.objects.create(content_type_id=987_654, codename="nothing")

    mount()
    assert (site.send(to="/api/children").status_code, records()) == (400, 0)
