"""What the guide to an existing API tells its reader to search for: each fault is real, and its mend works."""

from functools import partial, wraps
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import User
from django.core import mail
from django.db import connection, transaction
from django.urls import path
from rest_framework.exceptions import PermissionDenied
from rest_framework.permissions import IsAuthenticated
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency.checks.registered import check_views
from django_idempotency.urls import protect
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import REPLAYED, Handling, assert_replays, effect, problem, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.repository.recipes import find_recipe, run_recipe

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

GUIDE = "roll-out.md"


def require_active_member(handler):
    @wraps(handler)
    def checked(self, request, project):
        if request.user.last_name == "has left":
            raise PermissionDenied
        return handler(self, request, project)

    return checked


class Tickets(APIView):
    permission_classes = (IsAuthenticated,)

    @require_active_member
    def post(self, request, project):
        return Response({"ticket": str(effect().pk)}, status=201)


def test_protect_accepts_a_decorator_that_checks_access_and_a_replay_skips_it(site):
    site.urlpatterns += protect([path("things/", Tickets.as_view(), {"project": 1})], mode="at_most_once")
    assert check_views() == []
    first = site.send()
    User.objects.update(last_name="has left")
    assert_replays(site.send(), first)
    assert (site.send("another-key").status_code, rows()) == (403, 1)


def test_the_permission_class_refuses_the_retry_of_a_former_member(site):
    members = SimpleNamespace(filter=lambda user, **_: User.objects.filter(pk=user.pk, last_name=""))
    permission = run_recipe(GUIDE, "class AdminsMayWrite", Member=SimpleNamespace(objects=members)).AdminsMayWrite
    view = Tickets.as_view(permission_classes=[IsAuthenticated, permission])
    site.urlpatterns += protect([path("things/", view, {"project": 1})], mode="at_most_once")
    first = site.send()
    assert_replays(site.send(), first)
    User.objects.update(last_name="has left")
    assert site.send().status_code == 403


@pytest.mark.parametrize(("send", "mails"), [(lambda hook: hook(), 2), (transaction.on_commit, 1)])
def test_a_retry_after_a_failure_mails_again_unless_the_mail_waits_for_the_commit(site, send, mails):
    def handle(status, call):
        effect()
        send(partial(mail.send_mail, "Invitation", "", None, ["ben@example.com"]))
        return Reply(status)

    site.add(viewset(Handling(partial(handle, 500), partial(handle, 201)), {}))
    assert [site.send().status_code for _ in range(3)] == [500, 201, 201]
    assert (len(mail.outbox), rows()) == (mails, 1)


@pytest.mark.parametrize(
    ("policy", "write", "written"), [({}, "create", 2), ({}, "get_or_create", 1), ({"using": "other"}, "create", 1)]
)
@pytest.mark.skipif(connection.vendor == "sqlite", reason="both aliases are one file, which has one writer")
def test_a_retry_repeats_a_write_to_a_second_database_until_that_is_mended(
    site, settings, other, policy, write, written
):
    def handle(status, call):
        getattr(Transfer.objects.using(other), write)(kind=Transfer.Kind.DEPOSIT, memo="from the request")
        return Reply(status)

    settings.IDEMPOTENCY = {"DATABASES": ["default", other]}
    site.add(viewset(Handling(partial(handle, 500), partial(handle, 201)), policy))
    assert [site.send().status_code for _ in range(3)] == [500, 201, 201]
    assert rows() == written


def test_the_urlconf_protects_all_views_but_the_excluded_ones(site):
    names = ("tickets", "login", "report-list")
    urls = [path(f"{name}/", Tickets.as_view(), {"project": 1}, name=name) for name in names]
    code = find_recipe(GUIDE, "protect(include").replace('"shop.api.urls"', "urls")
    exec(code, guide := {"urls": urls})
    site.urlpatterns += guide["urlpatterns"]
    retries = [[site.send(name, to=f"/api/{name}/") for _ in range(2)][1] for name in names]
    assert [(retry.status_code, REPLAYED in retry) for retry in retries] == [(201, True), (201, False), (201, False)]


def test_a_code_that_is_left_out_of_the_fingerprint_cannot_be_guessed_and_needs_a_new_key(site):
    def refuse(call):
        effect("a wrong code")
        return Reply(400)

    policy = run_recipe("secrets.md", 'exclude=["code"]').idempotency_policy
    site.add(viewset(Handling(refuse, answers()), {}, idempotency_policy=policy))
    refused = site.send("first", {"code": "1111"})
    assert_replays(site.send("first", {"code": "2222"}), refused)
    accepted = site.send("second", {"code": "2222"})
    assert_replays(site.send("second", {"code": "3333"}), accepted)
    assert (refused.status_code, accepted.status_code) == (400, 201)
    assert problem(site.send("second", {"code": "2222", "more": 1})) == "key-reused"
