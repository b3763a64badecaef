import pytest
from django.urls import reverse

from django_idempotency.internals.django.admin import PRESERVED_FILTERS, SAVE_BUTTONS

pytestmark = pytest.mark.wide


def test_a_form_of_the_admin_has_the_save_buttons_and_preserves_the_filters(admin_client):
    page = admin_client.get(reverse("admin:auth_group_add"), {PRESERVED_FILTERS: "q=a"})
    assert [name for name in SAVE_BUTTONS if f'name="{name}"' not in page.text] == []
    assert page.context["preserved_filters"] == f"{PRESERVED_FILTERS}=q%3Da"
