"""``IdempotentModelAdmin`` where projects do more with it than its guide shows. Clicks are in tests/browser."""

from __future__ import annotations

from uuid import uuid4

import pytest
from django.contrib.admin import AdminSite
from django.contrib.auth.models import Group
from django.urls import path

from django_idempotency.admin import IdempotentModelAdmin


class ParentAdmin(IdempotentModelAdmin):
    """As in django-polymorphic, the admin of a parent model calls that of the child."""

    def add_view(self, request, form_url="", extra_context=None):
        return IdempotentModelAdmin(Group, self.admin_site).add_view(request, form_url, extra_context)


site = AdminSite()
site.register(Group, ParentAdmin)
urlpatterns = [path("admin/", site.urls)]


@pytest.mark.urls(__name__)
def test_an_admin_may_pass_its_form_to_another_one(transactional_db, admin_client):
    form = {"name": "new", "idempotency_key": str(uuid4())}
    responses = [admin_client.post("/admin/auth/group/add/", form) for _ in range(2)]
    assert [response.status_code for response in responses] == [302, 302]
    assert Group.objects.count() == 1
    # A middleware may send the same request through the view again, for example after a deadlock.
    assert not any(response.wsgi_request.idempotent_admin for response in responses)


def test_a_unit_test_need_not_have_a_site():
    assert IdempotentModelAdmin(Group, None).model is Group


def test_it_can_be_registered_with_options():
    other = AdminSite()
    other.register(Group, IdempotentModelAdmin, list_display=["name"])
    assert other.get_model_admin(Group).add_view.idempotency_policy


@pytest.mark.urls(__name__)
def test_a_replay_of_a_change_needs_no_permission_to_add(transactional_db, admin_user, rf):
    model_admin = IdempotentModelAdmin(Group, site)
    model_admin.has_add_permission = model_admin.message_user = lambda *_: False
    group = Group.objects.create(name="old")
    for _ in range(2):
        request = rf.post("/", {"name": "new", "idempotency_key": "a-key"})
        request.user, request.csrf_processing_done = admin_user, True
        response = model_admin.change_view(request, str(group.pk))
    assert (response.status_code, response["Idempotent-Replayed"]) == (302, "true")
