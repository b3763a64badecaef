"""The browser itself sends the form, and the answer is late or lost, or comes where the page cannot see it."""

import pytest
from django.http import HttpResponse

from .person import Blocked, Doubled, in_both_browsers, still
from .shop import BUTTON, EMPTY, NEW_TOKEN_WITH_EACH_CLICK, OTHER_SAVE, RESULT, form, save


@in_both_browsers
@pytest.mark.parametrize("script", ["", NEW_TOKEN_WITH_EACH_CLICK], ids=["equal", "new_token"])
def test_she_clicks_again_before_the_answer(person, shop, script):
    person.open(shop.add_form(form() + script))
    person.fill("tea")
    button = person.find("#go")
    with person.without_answer():
        person.send(button)
        person.hesitate()
        person.send(button)
    person.has_saved("tea")


@in_both_browsers
def test_she_tries_another_save_button_before_the_answer(person, shop):
    person.open(shop.add_form(form(EMPTY + BUTTON + OTHER_SAVE)))
    person.fill("tea")
    buttons = person.find("#go"), person.find("#other")
    with person.without_answer():
        for button in buttons:
            person.send(button)
    person.has_saved("tea")


@in_both_browsers
def test_she_corrects_a_typo_before_the_answer(person, shop):
    person.open(shop.add_form(form()))
    person.fill("te")
    field, button = person.find("[name=name]"), person.find("#go")
    with person.without_answer():
        person.send(button)
        person.click(field)
        person.press("a")
        person.send(button)
    person.has_saved("te")


@pytest.mark.parametrize("library", ["htmx2"])
def test_the_validation_of_a_field_is_not_the_answer_to_the_form(person, shop):
    person.open(shop.add_form(form(shop.validated_fields() + BUTTON) + RESULT))
    person.fill("tea")
    field, button = person.find("[name=name]"), person.find("#go")
    with person.without_answer():
        person.send(button)
        person.hesitate(1.8)
        person.click(field)
        person.send(button)
    person.has_saved("tea")


def test_she_goes_back_from_a_page_of_504_and_sends_the_same(person, shop, gateway):
    gateway.loses = "response"
    person.open(shop.add_form(form()))
    person.order("10")
    person.go_back()
    person.send()
    person.has_saved("10")


@still(Doubled, "A script cannot tell the gateway's page from an answer.")
def test_she_goes_back_from_a_page_of_504_and_changes_the_amount(person, shop, gateway):
    gateway.loses = "response"
    person.open(shop.add_form(form()))
    person.order("10")
    person.go_back()
    person.order("20")
    person.has_saved("10")


@still(Blocked, "A script cannot tell a download from an answer that has not come yet.")
def test_she_downloads_two_vouchers(person, shop):
    def download(request):
        save(request)
        return HttpResponse("A voucher", headers={"Content-Disposition": "attachment"})

    person.open(shop.add_form(form(), download))
    person.order("tea")
    person.hesitate()
    person.order("milk")
    person.has_saved("tea", "milk")


def test_she_makes_two_vouchers_that_open_in_other_tabs(person, shop):
    person.open(shop.add_form(form(attributes='target="_blank"'), save))
    driver = person.window.driver
    tab = driver.current_window_handle
    person.order("tea")
    driver.switch_to.window(tab)
    person.order("milk")
    person.has_saved("tea", "milk")
