"""The same key and body for another tenant is another request. A retry by another route is not."""

from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.core.exceptions import ImproperlyConfigured
from django.http import Http404, HttpResponse
from django.utils.functional import SimpleLazyObject
from rest_framework.authentication import BaseAuthentication

from django_idempotency.conf import current
from django_idempotency.core.encryption_keys import EncryptionKey
from django_idempotency.core.tenancy import add_tenancy
from django_idempotency.http import idempotent_view
from django_idempotency.http.tenancy import read_tenancy
from django_idempotency.scopes import by_user
from tests.acceptance.scenarios.site import Handling, assert_replays, problem, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import every_framework, viewset

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide


class Shop:
    """It has no primary key, and each instance has another ``str()``."""

    def __init__(self, slug):
        self.slug = slug


def find_no_shop():
    raise Http404


TENANTS = {
    "row": lambda name: SimpleNamespace(pk=name),
    "lazy row": lambda name: SimpleLazyObject(lambda: SimpleNamespace(pk=name)),
    "text": str,
    "object": Shop,
    "dictionary": lambda name: {"id": name},
    "missing": lambda name: SimpleLazyObject(find_no_shop),
}


def choose_tenant(get_response):
    def middleware(request):
        if "Region" in request.headers:
            request.tenant = TENANTS[request.headers.get("Kind", "row")](request.headers["Region"])
        return get_response(request)

    return middleware


class ByApiKey(BaseAuthentication):
    """A row of any model can be an API key."""

    def authenticate(self, request):
        if "Token" in request.headers:
            return User.objects.get(username="ann"), request.headers["Token"]
        return User.objects.get(username="ann"), Permission.objects.order_by("pk")[int(request.headers["Api-Key"])]


@pytest.fixture(autouse=True)
def _shops(settings):
    settings.ALLOWED_HOSTS = ["*"]
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.choose_tenant"]


@every_framework
@pytest.mark.parametrize("header", ["Host", "X-Tenant", "Region", pytest.param("Organization-Id", marks=wide)])
def test_a_second_shop_does_not_answer_with_the_response_of_the_first(site, way, header):
    site.add(way(Handling(answers()), {}))
    first = site.send(headers={header: "north"})
    assert problem(site.send(headers={header: "south"})) == "key-reused"
    assert_replays(site.send(headers={header: "north"}), first)
    assert rows() == 1


@pytest.mark.parametrize(("scope", "status"), [(None, 422), (lambda request: "ann", 422), (by_user, 201)])
def test_a_test_key_and_a_live_key_differ_unless_the_scope_says_otherwise(site, scope, status):
    site.add(viewset(Handling(answers()), {"scope": scope}, authentication_classes=[ByApiKey]))
    site.send(headers={"Api-Key": "0"})
    assert (site.send(headers={"Api-Key": "1"}).status_code, rows()) == (status, 1)


def test_the_refusal_of_another_token_names_it_and_invites_no_new_key(site):
    site.add(viewset(Handling(answers()), {}, authentication_classes=[ByApiKey]))
    site.send(headers={"Api-Key": "0"})
    detail = site.send(headers={"Api-Key": "1"}).json()["detail"]
    assert "another API key" in detail
    assert "find out its outcome before you send a new key" in detail


class ByHeader(BaseAuthentication):
    def authenticate(self, request):
        return User.objects.get(username="ann"), None


@pytest.mark.parametrize(
    ("header", "first", "second", "status"),
    [
        ("X-API-Key", "a1", "b2", 422),
        ("Authorization", "Api-Key a1", "Api-Key b2", 422),
        ("Authorization", "Bearer sk_test_a1", "Bearer sk_live_a1", 422),
        ("Authorization", "Bearer a1", "Bearer b2", 201),
        ("Authorization", "monkey1", "monkey2", 201),
        ("X-Session-Key", "a1", "b2", 201),
    ],
)
def test_a_header_is_compared_if_it_has_an_api_key(site, header, first, second, status):
    site.add(viewset(Handling(answers()), {}, authentication_classes=[ByHeader]))
    assert [site.send(headers={header: each}).status_code for each in (first, first, second)] == [201, 201, status]
    assert rows() == 1


def test_a_renewed_token_a_port_and_a_trace_id_change_nothing(site):
    site.add(viewset(Handling(answers()), {}, authentication_classes=[ByApiKey]))
    first = site.send(headers={"Host": "shop.example", "Token": "old", "X-Trace-Id": "1"})
    retry = site.send(headers={"Host": "Shop.example.:8443", "Token": "new", "X-Trace-Id": "2", "X-Tenant": ""})
    assert_replays(retry, first)


@wide
@pytest.mark.parametrize("kind", TENANTS)
def test_a_tenant_of_any_kind_is_recognised_again(site, kind):
    site.add(viewset(Handling(answers()), {}))
    first = site.send(headers={"Region": "north", "Kind": kind})
    assert_replays(site.send(headers={"Region": "north", "Kind": kind}), first)
    assert site.send(headers={"Region": "south", "Kind": kind}).status_code == (201 if kind == "missing" else 422)


def find_workspace(get_response):
    def middleware(request):
        request.tenant = SimpleLazyObject(Group.objects.first)
        return get_response(request)

    return middleware


@wide
def test_a_view_that_creates_its_lazy_tenant_sees_it_and_is_replayed(site, settings):
    @idempotent_view()
    def sign_up(request):
        Group.objects.create(name="north")
        return HttpResponse(request.tenant.name)

    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.find_workspace"]
    site.add(sign_up)
    first = site.send()
    assert first.content == b"north"
    assert_replays(site.send(), first)


@wide
def test_behind_a_proxy_the_forwarded_host_counts(site, settings):
    settings.USE_X_FORWARDED_HOST = True
    site.add(viewset(Handling(answers()), {}))
    first = site.send(headers={"Host": "pod-1", "X-Forwarded-Host": "north"})
    assert_replays(site.send(headers={"Host": "pod-2", "X-Forwarded-Host": "north"}), first)
    assert problem(site.send(headers={"Host": "pod-1", "X-Forwarded-Host": "south"})) == "key-reused"


def test_a_site_with_several_names_leaves_the_host_out(site, settings):
    settings.IDEMPOTENCY = {"FINGERPRINT_IGNORES": ["host"]}
    site.add(viewset(Handling(answers()), {}))
    first = site.send(headers={"Host": "shop.example"})
    assert_replays(site.send(headers={"Host": "www.shop.example"}), first)
    assert problem(site.send(headers={"X-Tenant": "south"})) == "key-reused"


@wide
@pytest.mark.parametrize(("before", "after"), [([], ["host"]), (["host", "credential"], [])])
def test_a_retry_is_replayed_across_a_change_of_what_is_ignored(site, settings, before, after):
    site.add(viewset(Handling(answers()), {}))
    settings.IDEMPOTENCY = {"FINGERPRINT_IGNORES": before}
    first = site.send()
    settings.IDEMPOTENCY = {"FINGERPRINT_IGNORES": after}
    assert_replays(site.send(), first)
    assert problem(site.send(headers={"X-Tenant": "south"})) == "key-reused"


@wide
def test_an_unknown_part_cannot_be_ignored(settings):
    settings.IDEMPOTENCY = {"FINGERPRINT_IGNORES": ["Host", "port"]}
    with pytest.raises(ImproperlyConfigured, match=r"FINGERPRINT_IGNORES.*'host'"):
        current()


def test_the_tenancy_is_part_of_the_stored_format(rf):
    request = rf.post("/", headers={"Host": "north.example:81", "X-Tenant": "é", "Org-Id": "7"})
    request.tenant = SimpleNamespace(pk=5)
    keyed = add_tenancy(b"digest", read_tenancy(request, request, SimpleNamespace(scope=None)))
    assert keyed == (
        rb'digest[["host", "north.example"], ["tenant", "5"], '
        rb'["tenant_headers", "HTTP_ORG_ID: 7\nHTTP_X_TENANT: \u00e9"], ["credential", ""]]'
    )
    assert EncryptionKey("secret").key_fingerprint(keyed) == EncryptionKey(b"secret").key_fingerprint(keyed)
