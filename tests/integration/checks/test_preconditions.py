"""The system checks of views with ``PreconditionMixin``."""

import pytest
from django.contrib.auth.models import Group

from django_idempotency.check_ids import short_id
from django_idempotency.checks.registered import check_settings, check_views
from django_idempotency.drf import PreconditionMixin
from tests.support.repository.recipes import run_recipe
from tests.support.sites.accounts import routes, serve

pytestmark = pytest.mark.wide


@pytest.mark.parametrize(
    ("attributes", "warns"),
    [({}, True), ({"lookup_field": "id"}, True), ({"lookup_field": "name"}, False), ({"create_by_put": False}, False)],
)
def test_a_put_that_chooses_an_automatic_primary_key_is_reported(settings, attributes, warns):
    attributes = {"queryset": Group.objects.all(), "create_by_put": True, **attributes}
    serve(settings, None, routes(PreconditionMixin, **attributes))
    assert ("W082" in map(short_id, check_views())) == warns


def test_cors_must_allow_the_headers_of_preconditions_only_if_a_view_has_them(settings):
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "corsheaders"]
    settings.CORS_ALLOWED_ORIGINS = ["https://shop.example"]
    settings.CORS_ALLOW_HEADERS = ["Idempotency-Key"]
    settings.CORS_EXPOSE_HEADERS = ["Idempotent-Replayed", "Retry-After"]
    serve(settings, None, routes())
    assert check_settings() == []
    serve(settings, None, routes(PreconditionMixin, create_by_put=True))
    sending, reading = check_settings()
    assert "send If-Match and If-None-Match" in sending.msg
    assert "read ETag" in reading.msg
    guide = run_recipe("clients.md", "CORS_ALLOW_HEADERS")
    settings.CORS_ALLOW_HEADERS, settings.CORS_EXPOSE_HEADERS = guide.CORS_ALLOW_HEADERS, guide.CORS_EXPOSE_HEADERS
    assert check_settings() == []
