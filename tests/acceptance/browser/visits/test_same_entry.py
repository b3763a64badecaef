"""After Back, entering the same again is no change. What the tab stores for that must not reveal a secret."""

import pytest

from .person import Blocked, Doubled, in_three_browsers, still
from .shop import BUTTON, EMPTY, HIDDEN, form, on_submit, save
from .widgets import WIDGETS

STREET = '<input name="street">'
# Browsers differ in what they restore, so these pages empty the form themselves.
EMPTIED = "<script>addEventListener('pageshow', () => setTimeout(() => (f.reset(), (f.className = 'empty'))))</script>"
EMPTIED += "<script>addEventListener('pagehide', () => (f.className = ''))</script>"


def go_back_to_an_empty_form(person):
    person.go_back(to="form.empty")
    assert person.shows() == ""


@in_three_browsers
@pytest.mark.parametrize("library", ["flatpickr", "quill", "formset"])
def test_after_a_504_she_enters_the_same_into_a_widget_that_back_has_emptied(person, shop, gateway, library):
    widget = WIDGETS[library]
    gateway.loses = "response"
    # In WebKit, an answer from the form's own address would take the form's place in the history.
    person.open(shop.add_form(form(HIDDEN + STREET + widget.html + BUTTON, 'action="?order"')), back="anew")
    person.fill("high", "[name=street]")
    widget.enter(person, "tea")
    person.send()
    person.go_back()
    if person.shows("[name=street]") != "high":
        person.fill("high", "[name=street]")
    widget.enter(person, "tea")
    person.send()
    person.has_saved(widget.saved_as("tea"))


@in_three_browsers
@pytest.mark.parametrize("library", ["turbo"])
def test_under_turbo_she_goes_back_and_enters_the_same_again(person, shop):
    shop.head = '<meta name="turbo-cache-control" content="no-cache">'
    person.open(shop.add_form(form()))
    person.order("tea")
    person.go_back()
    assert person.shows() == ""
    person.order("tea")
    person.has_saved("tea")


@pytest.mark.parametrize("back", ["kept", "anew"])
@pytest.mark.parametrize(("name", "street"), [("milk", ""), ("tea", "high")], ids=["other_value", "further_field"])
def test_after_the_same_entry_a_different_one_is_a_second_order(person, shop, back, name, street):
    person.open(shop.add_form(form(EMPTY + STREET + BUTTON) + EMPTIED), back=back)
    for _ in range(2):
        person.order("tea")
        go_back_to_an_empty_form(person)
    person.fill(street, "[name=street]")
    person.order(name)
    person.has_saved("tea", name)


def test_sending_the_emptied_form_does_not_make_it_forget_her_entry(person, shop):
    person.open(shop.add_form(form() + EMPTIED), back="anew")
    person.order("tea")
    go_back_to_an_empty_form(person)
    person.send()
    go_back_to_an_empty_form(person)
    person.order("tea")
    person.has_saved("tea")


def test_the_entry_is_what_she_typed_and_not_what_the_submit_handler_made_of_it(person, shop):
    script = "<script>f.onsubmit = () => void (f.elements.name.value = f.elements.name.value.toUpperCase())</script>"
    person.open(shop.add_form(form() + script + EMPTIED), back="anew")
    person.order("tea")
    go_back_to_an_empty_form(person)
    person.order("tea")
    person.has_saved("TEA")


@pytest.mark.parametrize("library", ["turbo"])
def test_a_page_that_is_still_in_memory_compares_passwords_too(person, shop):
    person.open(shop.add_form(form(HIDDEN + '<input type="password" name="name">' + BUTTON)))
    for voucher in ("tea", "tea"):
        person.order(voucher)
        person.go_back()
        assert person.shows() == ""
    person.order("milk")
    person.has_saved("tea", "milk")


# --- What the tab stores ---

PIN = '<input id="pin" name="pin" {}>'
SHOW = """<button type="button" id="show" onclick="pin.type = 'text'">Show</button>"""
ADD = """<span id="slot"></span>
    <button type="button" id="add" onclick="slot.innerHTML = '<input id=pin name=pin type=password>'">Add</button>"""
MASK = '<input type="hidden" name="code"><input id="pin" {}="f.code.value = value">'
SECRETS = {
    "password": (PIN.format('type="password"'), ""),
    "shown_password": (PIN.format('type="password"') + SHOW, ""),
    "added_and_shown_password": (ADD + SHOW, ""),
    "new_password": (PIN.format('autocomplete="new-password"'), ""),
    "card": (PIN.format('autocomplete="billing cc-csc"'), ""),
    "code": (PIN.format('autocomplete="one-time-code"'), ""),
    "mask_of_a_code": (MASK.format('autocomplete="one-time-code" oninput'), ""),
    "mask_of_a_password": (MASK.format('type="password" onchange'), ""),
    "mask_off": (MASK.format('autocomplete="off" oninput'), ""),
    "off": (PIN.format('autocomplete="OFF"'), ""),
    "form_off": (PIN.format(""), 'autocomplete="off"'),
    "editor_in_form_off": ('<p id="pin" contenteditable>PIN</p>', 'autocomplete="off"'),
}
_READ_TAB = "return JSON.stringify([{ ...sessionStorage }, navigation.entries().map((entry) => entry.getState())])"


def count_stored_hashes(person):
    return person.window.ask(_READ_TAB).count("sum")


@pytest.mark.parametrize("secret", SECRETS)
def test_the_tab_stores_the_hash_of_an_entry_only_without_a_secret(person, shop, secret):
    field, attributes = SECRETS[secret]
    inner = HIDDEN + '<input name="name" autocomplete="on">' + field + BUTTON
    address = shop.add_form(form(inner, attributes))
    person.open(address)
    for button in ("add", "show"):
        if f'id="{button}"' in field:
            person.click(f"#{button}")
    person.fill("4711", "#pin")
    person.order("tea")
    person.find("#thanks")
    assert count_stored_hashes(person) == 0

    person.open(address)
    person.order("milk")
    person.find("#thanks")
    assert count_stored_hashes(person) > 0


def test_a_secret_stays_out_of_the_tab_when_the_page_removes_its_field(person, shop):
    script = on_submit("const body = new FormData(f); pin.remove(); fetch('', { method: 'POST', body })")
    person.open(shop.add_form(form(EMPTY + PIN.format('autocomplete="off"') + BUTTON) + script, save))
    person.fill("4711", "#pin")
    person.order("tea")
    assert count_stored_hashes(person) == 0


# --- The prices ---


@still(Blocked, "It looks like an order that she enters again because Back has emptied the form.")
def test_she_goes_back_to_enter_the_same_order_on_purpose(person, shop):
    person.open(shop.add_form(form() + EMPTIED))
    person.order("tea")
    go_back_to_an_empty_form(person)
    person.order("tea")
    person.has_saved("tea", "tea")


def test_a_repeatable_form_takes_the_same_order_after_back(person, shop):
    person.open(shop.add_form(form(attributes="data-repeatable") + EMPTIED))
    person.order("tea")
    go_back_to_an_empty_form(person)
    person.hesitate()
    person.order("tea")
    person.has_saved("tea", "tea")


@still(Doubled, "No hash of a password is stored, so a page that is fetched anew cannot compare it.")
def test_she_retypes_a_password_after_back(person, shop):
    person.open(shop.add_form(form(HIDDEN + '<input type="password" name="name">' + BUTTON)), back="anew")
    person.order("tea")
    person.go_back()
    person.order("tea")
    person.has_saved("tea")
