"""The form that adds an object in the admin, with its three buttons that save."""

import pytest
from django.contrib.admin import AdminSite
from django.contrib.auth.models import Group
from django.urls import path

from django_idempotency.admin import IdempotentModelAdmin

from .person import in_both_browsers
from .shop import make_unique


class Orders(IdempotentModelAdmin):
    fields = ("name",)

    def save_model(self, request, obj, form, change):
        obj.name = make_unique(obj.name)
        obj.save()


@pytest.fixture
def add_page(person, shop, admin_client, settings):
    site = AdminSite("orders")
    site.register(Group, Orders)
    shop.urlpatterns.append(path("admin/", site.urls))
    person.open(shop.add_page("Welcome"))
    name = settings.SESSION_COOKIE_NAME
    person.window.driver.add_cookie({"name": name, "value": admin_client.cookies[name].value})
    return "/admin/auth/group/add/"


@in_both_browsers
def test_she_tries_all_three_buttons_of_the_admin_before_the_answer(person, add_page):
    person.open(add_page)
    person.fill("tea")
    buttons = [person.find(f"[name={name}]") for name in ("_save", "_addanother", "_continue")]
    with person.without_answer():
        for button in buttons:
            person.send(button)
    person.has_saved("tea")


def test_after_back_in_the_admin_a_change_adds_an_object_and_another_button_does_not(person, add_page):
    person.open(add_page)
    person.order("tea", "[name=_save]")
    person.go_back(leaving="#changelist", to="[name=_save]")
    person.send("[name=_addanother]")
    person.has_saved("tea")
    person.open(add_page)
    person.order("milk", "[name=_save]")
    person.go_back(leaving="#changelist", to="[name=_save]")
    person.order("rum", "[name=_continue]")
    person.has_saved("tea", "milk", "rum")
