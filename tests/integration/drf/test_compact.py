"""Records that have the id of an object in place of a body."""

import pytest
from django.core.exceptions import PermissionDenied
from rest_framework.response import Response
from rest_framework.test import APIClient

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.models import IdempotencyKey
from example_project.payments.factories import AccountFactory
from example_project.payments.models import Account
from tests.support.sites.accounts import Accounts, routes, serve

pytestmark = pytest.mark.wide


@pytest.fixture
def serve_accounts(settings, admin_user):
    """Serve a compact viewset with these attributes, and return a function that sends requests with one key to it."""

    def serve_accounts(policy=None, **attributes):
        policy = IdempotencyPolicy(**{"compact": True} | (policy or {}))
        return serve(settings, admin_user, routes(IdempotencyMixin, idempotency_policy=policy, **attributes))

    return serve_accounts


def deny(*_):
    raise PermissionDenied


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("policy", [{}, {"mode": "leased"}, {"max_response_bytes": 5}])
def test_a_compact_replay_shows_the_object_as_it_is_now(serve_accounts, policy):
    send = serve_accounts(policy, get_success_headers=lambda *_: {"Location": "/there/", "ETag": '"first"'})
    first = send("post")
    assert IdempotencyKey.objects.get().response_body is None
    assert send("post").content == first.content
    assert Account.objects.update(name="later") == 1
    retry = send("post")
    assert (retry.status_code, retry.json()) == (201, first.json() | {"name": "later"})
    assert (retry["Idempotent-Replayed"], retry["Location"], retry.get("ETag")) == ("true", "/there/", None)


def test_a_deleted_object_gives_410_and_is_not_created_again(serve_accounts):
    send = serve_accounts()
    send("post")
    Account.objects.all().delete()
    retry = send("post")
    assert (retry.status_code, retry.json()["original_status"], Account.objects.count()) == (410, 201, 0)


@pytest.mark.parametrize(
    ("later", "status"),
    [
        ({"policy": {"compact": False}}, 410),
        ({"filter_queryset": lambda _, queryset: queryset.none()}, 410),
        ({"get_queryset": lambda _: IdempotencyKey.objects.all()}, 410),
        ({"check_object_permissions": deny}, 403),
        ({"get_object": deny}, 403),
    ],
)
def test_a_view_that_no_longer_shows_the_object_refuses_the_retry(serve_accounts, admin_user, later, status):
    pk = AccountFactory(owner=admin_user).pk
    send = serve_accounts()
    first = send("patch", pk)
    Account.objects.update(name="later")
    send = serve_accounts(**later)
    assert send("patch", pk).status_code == status
    send = serve_accounts()  # The view is as it was at first.
    assert send("patch", pk).json() == first.json() | {"name": "later"}


def with_token(view, request):
    response = Accounts.create(view, request)
    response.data["token"] = "shown once"
    return response


@pytest.mark.parametrize(
    "attributes",
    [
        {"create": with_token},
        {"create": lambda view, request: Response(Accounts.create(view, request).data, status=402)},
        {"create": lambda *_: Response({"id": 1})},
        {"queryset": Account.objects.none()},
        {"check_object_permissions": deny},
        {"policy": {"compact": False}},
    ],
)
def test_refusals_and_bodies_that_cannot_be_rendered_again_are_recorded_whole(serve_accounts, attributes):
    send = serve_accounts(**attributes)
    first = send("post")
    Account.objects.update(name="later")
    send = serve_accounts()  # This view would show the later name, if the record were compact.
    retry = send("post")
    assert (retry.status_code, retry.content, retry["Idempotent-Replayed"]) == (
        first.status_code,
        first.content,
        "true",
    )


def test_a_page_of_the_browsable_api_has_a_compact_record(serve_accounts):
    send = serve_accounts()
    assert send("post", accept="text/html").status_code == 201
    assert IdempotencyKey.objects.get().response_body is None
    assert send("post", accept="text/html").json()["name"] == "new"


def test_the_example_replays_a_renaming_with_the_present_name_and_tag(db):
    account, client = AccountFactory(), APIClient()
    client.force_authenticate(account.owner)

    def rename(name, tag):
        headers = {"Idempotency-Key": name, "If-Match": tag}
        return client.patch(f"/api/accounts/{account.pk}/", {"name": name}, format="json", headers=headers)

    assert [rename(*each).status_code for each in (("a", '"1"'), ("b", '"1"'), ("b", '"2"'))] == [200, 412, 200]
    retry = rename("a", '"1"')
    assert retry.json()["name"] == "b"
    assert rename("c", retry["ETag"]).status_code == 200
