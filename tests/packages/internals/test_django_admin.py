import pytest
from django.contrib import admin
from django.contrib.admin.options import ActionLocation
from django.contrib.auth.models import Group
from django.urls import reverse

from django_idempotency.internals.django.admin import CHOSEN_ACTION, PRESERVED_FILTERS, SAVE_BUTTONS

pytestmark = pytest.mark.wide


def test_a_form_of_the_admin_has_the_save_buttons_and_preserves_the_filters(admin_client):
    page = admin_client.get(reverse("admin:auth_group_add"), {PRESERVED_FILTERS: "q=a"})
    assert [name for name in SAVE_BUTTONS if f'name="{name}"' not in page.text] == []
    assert page.context["preserved_filters"] == f"{PRESERVED_FILTERS}=q%3Da"


def test_a_change_form_names_its_list_of_actions(admin_client, monkeypatch):
    action = admin.action(location=ActionLocation.CHANGE_FORM)(lambda *_: None)
    monkeypatch.setattr(admin.site.get_model_admin(Group), "actions", [action])
    page = admin_client.get(reverse("admin:auth_group_change", args=[Group.objects.create(name="a").pk]))
    assert f'name="{CHOSEN_ACTION}"' in page.text
