"""A released request may have taken effect, so support learns of it although its record is gone."""

from datetime import timedelta

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.utils import timezone

from django_idempotency.admin.key_admin import IdempotencyKeyAdmin
from django_idempotency.core.keys_and_ids import record_id
from django_idempotency.investigation.display import format_time
from django_idempotency.models import IdempotencyKey
from tests.support.databases.records import held

from .action_helpers import PERMISSIONS, decide, now, staff
from .search_helpers import VIEW, answered, find, page_of, text

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

EARLIER = "An earlier request of this customer was released"


@pytest.fixture
def ann():
    return User.objects.create_user("ann")


@pytest.fixture
def release(ann):
    on_call = staff(*PERMISSIONS)

    def release(*, principal=f"auth.user:{ann.pk}", age=timedelta(hours=3)):
        scope = f"{principal} {VIEW}"
        key = held(id=record_id(scope, "first"), scope=scope, key="first", mode="at_most_once", age=age)
        decide(on_call, key, "release")
        assert now(key) is None
        return key

    return release


@pytest.mark.parametrize("status", [201, 402, 302])
def test_the_next_payment_and_its_row_warn_of_the_released_one(admin_client, ann, release, status):
    released = release()
    page = admin_client.get(page_of(answered(ann, status=status)))
    assert page.context["verdict"].tone == "open"
    for shown in (text(page), text(find(admin_client, "", "ann"))):
        assert EARLIER in shown
        assert format_time(released.claimed_at) in shown
        assert "none found" not in shown


def test_a_payment_just_before_the_released_one_is_warned_too(admin_client, ann, release):
    paid = answered(ann, age=timedelta(hours=3, minutes=1))
    release()
    assert "A later request of this customer was released" in text(admin_client.get(page_of(paid)))


def test_a_release_says_nothing_of_another_customer_endpoint_or_time(admin_client, ann, release):
    release()
    for key in (
        answered(User.objects.create_user("bob")),
        answered(ann, endpoint="shop.views.refund:POST"),
        answered(ann, key="before", age=timedelta(hours=4)),
        answered(ann, key="long after", claimed_at=timezone.now() + timedelta(days=8)),
    ):
        assert admin_client.get(page_of(key)).context["verdict"].title == "Done once"
    assert "released" not in text(find(admin_client, "", "bob"))


def test_a_release_in_a_shared_scope_is_not_taken_for_the_customers(admin_client, ann, release):
    released = release(principal="everyone")
    assert "released" not in text(admin_client.get(page_of(answered(ann, scope=released.scope))))


def test_the_search_finds_a_release_under_a_credential_and_the_history_keeps_that_secret(admin_client, ann, release):
    secret = "1f" * 100
    release(principal=f"auth.user:{ann.pk}/authtoken.token:{secret}")
    assert "was released, and may have taken effect" in text(find(admin_client, "", "ann"))
    assert secret[:12] not in LogEntry.objects.get().object_repr


def test_the_history_does_not_name_the_caller_because_forget_leaves_it(admin_client, release):
    release(principal="ann.lee")
    assert "was released, and may have taken effect" in text(find(admin_client, "", "ann.lee"))
    assert "ann.lee" not in LogEntry.objects.get().object_repr


@pytest.mark.parametrize(
    ("method", "hiding"),
    [
        ("get_queryset", lambda self, request: IdempotencyKey.objects.filter(key="shown")),
        ("has_view_permission", lambda self, request, obj=None: obj is None or obj.key == "shown"),
    ],
)
def test_the_search_lists_nothing_that_a_subclass_may_hide(admin_client, ann, release, monkeypatch, method, hiding):
    released, hidden, shown = release(), answered(ann, key="hidden"), answered(ann, key="shown")
    monkeypatch.setattr(IdempotencyKeyAdmin, method, hiding)
    page = find(admin_client, "", "ann")
    assert [(row["url"], row["repeats"]) for row in page.context["found"]] == [(page_of(shown), [])]
    assert (page.context["releases"], EARLIER in text(page)) == ([], True)
    for key in (released, hidden):
        assert "No record has this key" in text(find(admin_client, str(key.pk)))


def test_whoever_may_not_view_users_finds_no_release_by_a_name(release):
    release()
    assert "released" not in text(find(staff("view", username="support"), "", "ann"))


@pytest.mark.parametrize("is_of_format_10", [False, True])
def test_a_retry_under_the_same_key_is_marked_and_comes_after_the_release(admin_client, ann, release, is_of_format_10):
    released = release()
    if is_of_format_10:
        LogEntry.objects.update(object_repr=str(released.pk))
    retry = answered(ann, key="first", age=timedelta(seconds=5))  # The database's clock is behind.
    found = text(find(admin_client, "", "ann"))
    assert "under this key was released" in found
    assert "none found" not in found
    *first, decision, again, answer = admin_client.get(page_of(retry)).context["events"]
    assert first == ([] if is_of_format_10 else [(format_time(released.claimed_at), "Received")])
    assert "Let a retry" in decision[1]
    assert (again[1], answer[1]) == ("Received again", "Answered with 201 Created")
