"""The actions in the change form of an ``IdempotentModelAdmin``. After a download, the form stays with its key."""

import re
from io import BytesIO
from uuid import uuid4

import pytest
from django.contrib import admin
from django.contrib.admin.options import ActionLocation
from django.contrib.auth.models import Group, Permission, User
from django.core import mail
from django.http import FileResponse, HttpResponse, StreamingHttpResponse
from django.template import engines
from django.urls import path

from django_idempotency import IdempotencyPolicy
from django_idempotency.admin import IdempotentModelAdmin

pytestmark = [pytest.mark.wide, pytest.mark.urls(__name__)]

action = admin.action(permissions=["delete"], location=ActionLocation.CHANGE_FORM)
runs = []

CONFIRMATION = """{% load idempotency %}<form method="post">TAG
<input type="hidden" name="CHANGE_FORM-action" value="confirm">
<input type="hidden" name="_selected_action" value="{{ group.pk }}">
<button name="confirmed" value="yes">Yes</button></form>"""


def write():
    return Group.objects.create(name=uuid4()).name


class Groups(IdempotentModelAdmin):
    idempotency_policy = IdempotencyPolicy(max_response_bytes=100)
    actions = ("page", "large_file", "large_stream", "written_page", "written_stream", "call", "remind", "confirm")

    @action
    def page(self, request, queryset):
        return HttpResponse(queryset.get().name)

    @action
    def large_file(self, request, queryset):
        return FileResponse(BytesIO(queryset.get().name.encode() * 100))

    @action
    def large_stream(self, request, queryset):
        return StreamingHttpResponse(queryset.get().name * 50 for _ in Permission.objects.iterator(chunk_size=1))

    @action
    def written_page(self, request, queryset):
        runs.append(write())
        return HttpResponse(runs[-1])

    @action
    def written_stream(self, request, queryset):
        return StreamingHttpResponse(runs.append(write()) or "done" for _ in range(1))

    @action
    def call(self, request, queryset):
        runs.append("another system")

    @action
    def remind(self, request, queryset):
        mail.send_mail("A reminder", "", None, ["ann@example.com"])
        return HttpResponse("It is sent.")

    @action
    def confirm(self, request, queryset):
        if "confirmed" in request.POST:
            runs.append(write())
            return None
        page = engines["django"].from_string(CONFIRMATION.replace("TAG", request.POST["tag"]))
        return HttpResponse(page.render({"group": queryset.get()}))


site = admin.AdminSite()
site.register(Group, Groups)
urlpatterns = [path("admin/", site.urls)]


@pytest.fixture
def clerk(committed_on_server, client):
    clerk = User.objects.create(username="clerk", is_staff=True)
    clerk.user_permissions.set(Permission.objects.filter(codename__in=["change_group", "delete_group"]))
    client.force_login(clerk)
    return clerk


@pytest.fixture
def run(clerk, client):
    runs.clear()
    group = Group.objects.create(name="old")

    def run(name, **fields):
        form = {"_idempotency_key": "a", "name": "old", "CHANGE_FORM-action": name, "_selected_action": group.pk}
        return client.post(f"/admin/auth/group/{group.pk}/change/", form | fields)

    return run


def revoke(clerk):
    clerk.user_permissions.remove(Permission.objects.get(codename="delete_group"))


@pytest.mark.parametrize("name", ["page", "large_file", "large_stream"])
def test_an_action_that_only_reads_runs_again_while_it_is_permitted(run, clerk, name):
    assert run(name).getvalue().startswith(b"old")
    Group.objects.update(name="new")
    assert run(name).getvalue().startswith(b"new")
    revoke(clerk)
    assert run(name).status_code == 302


@pytest.mark.parametrize("name", ["written_page", "written_stream", "call"])
def test_any_other_action_runs_once_and_its_replay_needs_its_permission(run, clerk, name):
    assert run(name).getvalue() == run(name).getvalue()
    revoke(clerk)
    assert [run(name).status_code, run(name, _save="1").status_code] == [403, 403]
    assert len(runs) == 1


def test_an_action_that_mails_and_shows_a_page_mails_once(run):
    assert (run("remind").content, run("remind").content, len(mail.outbox)) == (b"It is sent.", b"It is sent.", 1)


@pytest.mark.parametrize(("tag", "times"), [("{% idempotency_key %}", 1), ("", 2)], ids=["with the tag", "without"])
def test_a_page_of_confirmation_needs_a_key_of_its_own(run, client, tag, times):
    page = run("confirm", tag=tag)
    fields = dict(re.findall(r'name="(.+?)" value="(.+?)"', page.text))
    assert [client.post(page.wsgi_request.path, fields).status_code for _ in range(2)] == [302, 302]
    assert len(runs) == times


def test_a_form_is_saved_once_after_a_download(run):
    run("page")
    assert ["Idempotent-Replayed" in run("page", _save="1") for _ in range(2)] == [False, True]
