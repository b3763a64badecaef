"""``PreconditionMixin``, alone and behind ``IdempotencyMixin``."""

from datetime import timedelta
from functools import partial
from uuid import uuid4

import pytest
from django.contrib.auth.models import Permission
from django.core.exceptions import ImproperlyConfigured
from django.db import connection
from django.urls import path
from rest_framework.decorators import action
from rest_framework.generics import UpdateAPIView
from rest_framework.permissions import DjangoModelPermissions, IsAdminUser
from rest_framework.response import Response
from rest_framework.routers import SimpleRouter
from rest_framework.viewsets import ModelViewSet

from django_idempotency.drf import IdempotencyMixin, PreconditionMixin
from example_project.payments.factories import AccountFactory
from example_project.payments.models import Account
from tests.support.sites.accounts import Accounts, AccountSerializer, routes, serve
from tests.support.sites.versioned import version_in
from tests.support.timing.crowds import Crowd

pytestmark = pytest.mark.wide


@pytest.fixture
def account(db):
    return AccountFactory(name="old", funds=0)


@pytest.fixture(params=[(PreconditionMixin,), (IdempotencyMixin, PreconditionMixin)], ids=["alone", "keyed"])
def mixins(request, settings):
    settings.IDEMPOTENCY = {"METHODS": ["POST", "PUT", "PATCH", "DELETE"], "MAX_WAIT": timedelta(seconds=20)}
    return request.param


@pytest.fixture
def api(settings, account, mixins):
    return lambda **attributes: serve(settings, account.owner, routes(*mixins, **attributes))


def stored(pk):
    return Account.objects.values_list("name", "version").get(pk=pk)


def test_an_object_has_a_tag_and_a_list_has_none(api, account):
    send = api()
    assert send("get", account.pk)["ETag"].startswith('"1-')
    assert version_in(send("post")) == 1
    assert "ETag" not in send("get")


@pytest.mark.parametrize(("method", "status"), [("put", 200), ("patch", 200), ("delete", 204)])
def test_only_the_present_tag_passes_and_a_refusal_leaves_the_key_free(api, account, method, status):
    send = partial(api(precondition_required=True), method, account.pk)
    assert [send(if_match=tag).status_code for tag in ('"2"', "1", "")] == [412] * 3
    assert (send(if_none_match="*").status_code, send().status_code) == (412, 428)
    assert stored(account.pk) == ("old", 1)
    assert send(if_match='"7", "1"').status_code == status


@pytest.mark.parametrize(("method", "status"), [("put", 200), ("delete", 204)])
def test_by_default_the_retry_of_a_change_with_a_key_is_replayed_despite_its_old_tag(settings, account, method, status):
    send = partial(serve(settings, account.owner, routes(IdempotencyMixin, PreconditionMixin)), method, account.pk)
    assert send(if_match='"2"').status_code == 412
    first, again = send(if_match='"1"'), send(if_match='"1"')
    assert (first.status_code, again.status_code, again["Idempotent-Replayed"]) == (status, status, "true")


@pytest.mark.parametrize("headers", [{}, {"if_match": "*"}])
def test_a_change_raises_the_version_once_whatever_its_body_says(api, account, headers):
    assert version_in(api()("patch", account.pk, {"name": "new", "version": 1}, **headers)) == 2
    assert stored(account.pk) == ("new", 2)


def test_a_change_that_the_handler_refuses_keeps_the_version(api, account):
    assert api()("patch", account.pk, {"name": ""}).status_code == 400
    assert api(update=lambda *_, **__: Response(status=409))("patch", account.pk).status_code == 409
    assert stored(account.pk) == ("old", 1)


def test_a_tag_that_gzip_has_made_weak_matches(api, account, settings):
    settings.MIDDLEWARE = ["django.middleware.gzip.GZipMiddleware"]
    Account.objects.update(name="€" * 100)
    send = api()
    tag = send("get", account.pk, accept_encoding="gzip")["ETag"]
    assert tag.startswith('W/"1-')
    assert [send("put", account.pk, key=key, if_match=tag).status_code for key in "ab"] == [200, 412]


@pytest.mark.parametrize("form", ['"{}-gzip"', 'W/"{}-br"', '"{}-9f2c-zstd"', '"{};gzip"'])
def test_a_tag_with_the_suffix_of_a_proxy_matches_only_its_version(api, account, form):
    Account.objects.update(version=2)
    send = partial(api(), "patch", account.pk)
    assert [send(if_match=form.format(version)).status_code for version in (1, 22, 2)] == [412, 412, 200]


@pytest.fixture
def me(settings, mixins):
    """Send a request to an action that replaces ``get_object``, as the owner of an account."""
    settings.MIDDLEWARE = ["django.middleware.http.ConditionalGetMiddleware"]

    class ProfileViewSet(*mixins, ModelViewSet):
        queryset = Account.objects.all()
        serializer_class = AccountSerializer
        precondition_required = True

        @action(detail=False, methods=["get", "patch"])
        def me(self, request):
            self.get_object = lambda: request.user.profile
            return self.partial_update(request) if request.method == "PATCH" else self.retrieve(request)

    router = SimpleRouter()
    router.register("accounts", ProfileViewSet)

    def send(account, method, **headers):
        account.owner.profile = Account.objects.get(pk=account.pk)
        return serve(settings, account.owner, router.urls)(method, "me", **headers)

    return send


def test_an_extra_action_sends_the_tag_that_its_change_needs(me, account):
    tag = me(account, "get")["ETag"]
    assert me(account, "patch").status_code == 428
    assert version_in(me(account, "patch", if_match=tag)) == 2
    assert me(account, "patch", key="two", if_match=tag).status_code == 412


def test_an_extra_action_may_show_an_object_without_a_version(api, account):
    @action(detail=False)
    def permission(view, request):
        return Response(view.get_serializer(Permission(name="any")).data)

    response = api(permission=permission)("get", "permission")
    assert (response.status_code, response.get("ETag")) == (200, None)


def test_only_the_same_body_of_the_same_object_gets_304(me, account):
    tag = me(account, "get")["ETag"]
    assert tag.startswith('"1-')  # It is the tag of the mixin, and not one that the middleware has made.
    revalidate = partial(me, method="get", if_none_match=tag)
    assert revalidate(account).status_code == 304
    assert revalidate(AccountFactory(name="old")).status_code == 200
    assert revalidate(account, accept="application/json; indent=2").status_code == 200
    assert revalidate(account, if_none_match='"1"').status_code == 200
    Account.objects.update(name="same version")
    assert revalidate(account).status_code == 200


def test_a_get_may_name_the_bare_version_in_if_match(me, account):
    assert [me(account, "get", if_match=tag).status_code for tag in ('"1"', '"2"')] == [200, 412]


def test_a_generic_view_that_is_no_viewset_checks_the_tag(settings, mixins, account):
    attributes = {"queryset": Account.objects.all(), "serializer_class": AccountSerializer}
    view = type("One", (*mixins, UpdateAPIView), attributes).as_view()
    send = serve(settings, account.owner, [path("accounts/<pk>/", view)])
    assert [send("patch", account.pk, key=key, if_match='"1"').status_code for key in "ab"] == [200, 412]


def test_a_put_creates_only_with_the_option_a_free_id_and_the_permission_to_add(api, account):
    assert api()("put", uuid4(), if_none_match="*").status_code == 404
    send = partial(api(create_by_put=True), "put", if_none_match="*")
    assert (send(AccountFactory().pk).status_code, send("no-uuid").status_code) == (412, 400)
    account.owner.user_permissions.add(Permission.objects.get(codename="change_account"))
    restricted = api(create_by_put=True, permission_classes=[DjangoModelPermissions])
    assert restricted("put", uuid4(), if_none_match="*").status_code == 403


def test_a_put_that_creates_needs_the_permissions_of_the_action_create(api):
    send = api(create_by_put=True, get_permissions=lambda view: [IsAdminUser()] if view.action == "create" else [])
    assert send("put", uuid4(), if_none_match="*").status_code == 403


def test_a_wrong_version_field_or_order_of_bases_is_named(api, account):
    with pytest.raises(ImproperlyConfigured, match="version_field is 'name'"):
        api(version_field="name")("put", account.pk)
    with pytest.raises(TypeError, match="must come before"):
        type("Late", (Accounts, PreconditionMixin), {})


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("creates", [False, True])
def test_one_of_twenty_writers_wins_and_its_keyed_retry_is_replayed(api, mixins, account, creates):
    if connection.vendor == "sqlite" and connection.is_in_memory_db():
        pytest.skip("connections to SQLite in memory do not wait for each other")
    pk, headers = (uuid4(), {"if_none_match": "*"}) if creates else (account.pk, {"if_match": '"1"'})
    status, version = (201, 1) if creates else (200, 2)
    send = api(create_by_put=True)
    writers = [partial(send, "put", pk, {"name": str(each)}, key=f"key-{each}", **headers) for each in range(20)]
    with Crowd() as crowd:  # The fixture would skip SQLite.
        responses = crowd.all_at_once(writers)
    statuses = [response.status_code for response in responses]
    assert sorted(statuses) == [status] + [412] * 19
    winner = statuses.index(status)
    retry = writers[winner]()
    expected = (status, responses[winner]["ETag"], "true") if IdempotencyMixin in mixins else (412, None, None)
    assert (retry.status_code, retry.get("ETag"), retry.get("Idempotent-Replayed")) == expected
    assert stored(pk) == (str(winner), version)
