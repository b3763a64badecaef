"""The router that follows the key, on two databases: plain ORM calls of a view commit where its key does."""

from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync, iscoroutinefunction
from django.contrib.auth.models import Group, User
from django.db import models, router, transaction
from django.http import HttpResponse, StreamingHttpResponse
from django.test import RequestFactory
from django.test.utils import isolate_apps
from django.utils import timezone
from rest_framework.authtoken.models import TokenProxy

from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.recovery import sweeping
from django_idempotency.routers import KeyRouter
from tests.support.payments.workshops import run_once
from tests.support.sites.modes import TRANSACTIONAL

from .claims.helpers import groups


def post(view, alias, **fields):
    protected = idempotent_view(scope=lambda request: f"{alias}:5", endpoint="shop.group", **fields)(view)
    respond = async_to_sync(protected) if iscoroutinefunction(view) else protected
    return respond(RequestFactory().post("/", headers={"Idempotency-Key": "a-key"}))


@pytest.mark.parametrize("mode", TRANSACTIONAL, ids=lambda mode: mode.name)
def test_an_effect_commits_with_its_key_and_is_undone_with_it(eu, mode):
    def found(request):
        Group.objects.create(name="night shift")
        return HttpResponse(Group.objects.count(), status=201)

    def fail(request):
        found(request)
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        post(fail, eu, mode=mode)
    assert (groups("default"), groups(eu)) == ([], [])
    assert [post(found, eu, mode=mode).content for _ in range(2)] == [b"1"] * 2
    assert (groups("default"), groups(eu)) == ([], ["night shift"])


def test_queries_of_an_asynchronous_view_follow_the_key_too(eu):
    async def found(request):
        await Group.objects.acreate(name="night shift")
        return HttpResponse(await Group.objects.acount(), status=201)

    assert post(found, eu).content == b"1"
    assert (groups("default"), groups(eu)) == ([], ["night shift"])


def test_what_is_not_split_up_and_code_without_a_key_are_left_to_django(eu):
    seen = []

    def look(request):
        seen.append([router.db_for_write(model) for model in (Group, User)])
        return HttpResponse()

    post(look, eu)
    look(None)
    assert seen == [[eu, "default"], ["default", "default"]]


def test_the_table_of_a_many_to_many_field_follows_its_model(eu):
    def look(request):
        return HttpResponse(" ".join(router.db_for_write(each.through) for each in (Group.permissions, User.groups)))

    assert post(look, eu).content.decode() == f"{eu} default"


def test_a_proxy_follows_its_concrete_model(eu, settings):
    settings.DATABASE_ROUTERS = [KeyRouter("authtoken.Token")]
    assert post(lambda request: HttpResponse(router.db_for_write(TokenProxy)), eu).content.decode() == eu


@pytest.mark.wide
def test_a_child_follows_its_parent_with_its_own_many_to_many_fields(monkeypatch):
    with isolate_apps("django.contrib.auth") as apps:

        def declare(name, parent, **fields):
            return type(name, (parent,), {"__module__": "django.contrib.auth.models", **fields})

        payment, tag = declare("Payment", models.Model), declare("Tag", models.Model)
        by_card = declare("CardPayment", payment, tags=models.ManyToManyField(tag))
    with monkeypatch.context() as patched:
        patched.setattr("django.apps.apps", apps)
        routed = KeyRouter("auth.Payment").models
    assert routed == {payment, by_card, by_card.tags.through}


def test_a_hook_with_the_alias_of_the_router_runs_when_the_effect_is_committed(eu):
    class Receipt:
        def delay(self, pk, user):
            sent.append((user, IdempotencyKey.objects.using(eu).get().state))

    def pay(order, user_id):
        alias = router.db_for_write(type(order), instance=order)
        with transaction.atomic(using=alias):
            order.save()
        transaction.on_commit(lambda: Receipt().delay(order.pk, user_id), using=alias)

    sent = []

    def found(request):
        pay(Group(name="night shift"), 5)
        assert sent == []
        return HttpResponse()

    post(found, eu)
    assert (sent, groups(eu)) == ([(5, "sealed")], ["night shift"])


@pytest.mark.parametrize("mode", TRANSACTIONAL, ids=lambda mode: mode.name)
def test_what_runs_after_the_view_follows_the_key_too(eu, mode):
    def found(request):
        Group.objects.create(name="night shift")
        transaction.on_commit(lambda: Group.objects.create(name="late shift"), using=eu)
        return StreamingHttpResponse(group.name for group in lazily(Group.objects.all))

    Group.objects.create(name="that of somebody else")
    assert b"".join(post(found, eu, mode=mode)) == b"night shift"
    assert groups(eu) == ["night shift", "late shift"]


def lazily(query):
    yield from query()


def test_a_row_is_written_back_to_where_it_was_read(eu):
    Group.objects.create(name="day shift")

    def rename(request):
        group = Group.objects.using("default").get()
        group.name = "late shift"
        group.save()
        return HttpResponse()

    post(rename, eu)
    assert (groups("default"), groups(eu)) == (["late shift"], [])


answers: list[str] = []


@operation("tests.found_group", downstream_takes_keys=True)
def found_group(op):
    op.call("ask", lambda key: answers.pop())
    return op.finish(lambda: Group.objects.create(name="night shift").name)


def test_an_operation_that_a_sweeper_finishes_writes_there_too(eu):
    with pytest.raises(OutcomeUnknown):
        run_once(found_group, scope=f"{eu}:5", key="a-key", parameters={})
    IdempotencyKey.objects.using(eu).update(lease_expires_at=timezone.now() - timedelta(hours=1))
    answers.append("yes")
    assert [swept.outcome.value for swept in sweeping.sweep(eu, limit=5)] == ["finished"]
    assert (groups("default"), groups(eu)) == ([], ["night shift"])


def test_it_can_be_made_in_settings_and_wants_to_know_what_is_split_up():
    with pytest.raises(TypeError, match='such as "shop"'):
        KeyRouter()
    assert KeyRouter("auth").models >= {Group, User}
