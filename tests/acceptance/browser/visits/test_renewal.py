"""The event ``idempotency:renew``, and its recipe in docs/how-to/forms.md as it is printed there."""

import pytest
from django.http import HttpResponse

from tests.support.repository.recipes import find_recipe
from tests.support.timing.waiting import eventually

from .person import Doubled, in_three_browsers, still
from .shop import BUTTON, FILLED, HIDDEN, SENDERS, form, on_submit, save

SEND = SENDERS["fetch"]
RENEW = 'dispatchEvent(new Event("idempotency:renew"))'


@pytest.fixture
def open_recipe(person, shop):
    def open_recipe(post=lambda request: save(request, "tea")):
        person.open(shop.add_form(find_recipe("forms.md", "idempotency:renew", language="html"), post))

    return open_recipe


def wait_for_statuses(gateway, count):
    eventually(lambda: len(gateway.statuses) == count, f"{count} answers")


@in_three_browsers
def test_the_recipe_counts_each_quick_press(person, gateway, open_recipe):
    open_recipe()
    with person.without_answer():
        for _ in range(3):
            person.click("button")
    wait_for_statuses(gateway, 3)
    person.has_saved("tea", "tea", "tea")


@pytest.mark.parametrize("lost", ["request", "response"])
def test_the_recipe_retries_a_lost_press_with_its_own_key(person, gateway, open_recipe, lost):
    open_recipe()
    gateway.loses = lost
    person.send("button")
    person.click("button")
    wait_for_statuses(gateway, 3)
    person.has_saved("tea", "tea")


def test_the_recipe_queues_presses_while_she_is_offline(person, gateway, open_recipe):
    open_recipe()
    driver = person.window.driver
    driver.set_network_conditions(offline=True, latency=0, throughput=-1)
    try:
        person.click("button")
        person.click("button")
        person.settle()
        assert gateway.arrived == []
    finally:
        driver.delete_network_conditions()
    wait_for_statuses(gateway, 2)
    person.has_saved("tea", "tea")


def test_the_recipe_shows_a_refusal_and_goes_on(person, open_recipe):
    refusals = [HttpResponse(status=400)]
    open_recipe(lambda request: refusals.pop() if refusals else save(request, "tea"))
    person.send("button")
    assert "check" in person.read("output")
    person.send("button")
    assert "Added" in person.read("output")
    person.has_saved("tea")


@pytest.mark.parametrize(("target", "times"), [("f", 2), ("go", 2), ("document.body", 1), ("other", 1)])
def test_the_event_renews_only_the_form_in_which_it_is_dispatched(person, shop, target, times):
    other = f'<form id="other">{HIDDEN}</form>'
    person.open(shop.add_form(form(FILLED + BUTTON) + other + on_submit(f"{SEND}; {target}.{RENEW}"), save))
    person.double_click()
    person.has_saved(*["tea"] * times)


def test_back_does_not_bring_a_key_that_the_page_has_renewed(person, shop):
    html = form(FILLED + BUTTON) + on_submit(f"{SEND}; f.{RENEW}") + shop.link_away()
    person.open(shop.add_form(html, save), back="anew")
    person.send()
    person.click("a")
    person.go_back()
    person.send()
    person.has_saved("tea", "tea")


def test_a_picker_outside_the_form_renews_the_key_for_its_hidden_field(person, shop):
    picker = f"""<p onclick='f.elements.name.value = "milk"; f.{RENEW}'>Milk</p>"""
    inner = HIDDEN + '<input type="hidden" name="name" value="tea">' + BUTTON
    person.open(shop.add_form(form(inner) + picker + on_submit(SEND), save))
    person.send()
    person.click("p")
    person.double_click()
    person.has_saved("tea", "milk")


@still(Doubled, "The guide warns of it: the answer may come between the two clicks.")
def test_she_double_clicks_on_a_page_that_renews_at_the_answer(person, shop):
    person.open(shop.add_form(form(FILLED + BUTTON) + on_submit(f"await {SEND}; f.{RENEW}"), save))
    person.double_click()
    person.has_saved("tea")
