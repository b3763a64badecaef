"""A page that resets its form in the submit handler has gone on, as a chat does. No other emptying says that."""

import pytest

from .person import Doubled, in_three_browsers, still
from .shop import BUTTON, EMPTY, RESULT, SENDERS, STAYS, form, on_submit, save

SEND = SENDERS["fetch"]
CHAT = on_submit(f"{SEND}; f.reset()")


def add_chat(shop, beside=""):
    return shop.add_form(form() + CHAT + beside, save)


def lose_and_send_another(person, address, first, second):
    person.gateway.loses = "response"
    person.open(address)
    person.order(first)
    assert person.shows() == ""
    person.order(second)


@in_three_browsers
def test_a_chat_saves_each_message_after_a_lost_answer(person, shop):
    lose_and_send_another(person, add_chat(shop), "tea", "milk")
    person.order("rum")
    person.has_saved("tea", "milk", "rum")


@in_three_browsers
def test_a_chat_saves_the_next_message_before_the_answer(person, shop):
    person.open(add_chat(shop))
    with person.without_answer():
        person.order("tea")
        person.order("milk")
    person.has_saved("tea", "milk")


@pytest.mark.parametrize("library", ["jquery", "Request"])
def test_a_chat_may_send_in_other_ways(person, shop, library):
    address = shop.add_form(form() + on_submit(f"{SENDERS[library]}; f.reset()"), save)
    lose_and_send_another(person, address, "tea", "milk")
    person.has_saved("tea", "milk")


def test_a_lost_message_that_she_retypes_is_a_retry(person, shop, gateway):
    lose_and_send_another(person, add_chat(shop), "tea", "milk")
    gateway.loses = "response"
    person.order("rum")
    person.send()  # The form is empty.
    person.order("rum")
    person.has_saved("tea", "milk", "rum")


@pytest.mark.parametrize("back", ["kept", "anew"])
@pytest.mark.parametrize("is_lost", [False, True], ids=["answered", "lost"])
def test_after_back_the_same_message_is_new_only_if_the_first_was_answered(person, shop, gateway, back, is_lost):
    gateway.loses = "response" if is_lost else None
    person.open(add_chat(shop, shop.link_away()), back=back)
    person.order("tea")
    person.click("a")
    person.go_back()
    person.order("tea")
    person.has_saved(*["tea"] * (1 if is_lost else 2))


NO_CHATS = {
    "later_reset": form() + on_submit(f"await {SEND}; f.reset()"),
    "reset_by_htmx": form(attributes=f'{STAYS} hx-on::after-request="this.reset()"') + RESULT,
    "emptied": form() + on_submit(f"{SEND}; f.elements.name.value = ''"),
    "password": form(EMPTY + '<input name="pin" type="password">' + BUTTON) + CHAT,
    "card": form(EMPTY + '<input name="card" autocomplete="cc-number">' + BUTTON) + CHAT,
    "code": form(EMPTY + '<input name="code" autocomplete="one-time-code">' + BUTTON) + CHAT,
    "password_outside": form() + '<input name="pin" type="password" form="f">' + CHAT,
}


@pytest.mark.parametrize("library", ["htmx2"])
@pytest.mark.parametrize("page", NO_CHATS)
def test_only_a_chat_goes_on_after_a_lost_answer(person, shop, gateway, page):
    lose_and_send_another(person, shop.add_form(NO_CHATS[page], save), "10", "20")
    assert gateway.statuses == [504, 422]
    lose_and_send_another(person, add_chat(shop), "tea", "milk")
    person.has_saved("10", "tea", "milk")


@still(Doubled, "It looks like the next message.")
def test_she_corrects_a_lost_message(person, shop):
    lose_and_send_another(person, add_chat(shop), "te", "tea")
    person.has_saved("te")
