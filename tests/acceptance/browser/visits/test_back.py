"""The Back button, which shows a page that the browser has kept, or fetches it anew, with a new key."""

import pytest
from django.shortcuts import redirect

from .person import Doubled, in_both_browsers, in_three_browsers, still
from .shop import (
    BUTTON,
    EMPTY,
    FILLED,
    HIDDEN,
    HTMX,
    NEW_TOKEN_WITH_EACH_CLICK,
    OTHER_SAVE,
    REPLACED,
    RESULT,
    STAYS,
    choices,
    form,
    list_saved,
    render,
    rows,
    save,
    save_and_show,
)

kept_or_anew = pytest.mark.parametrize("back", ["kept", "anew"])

BOOSTED = 'hx-boost="true"'


@pytest.fixture
def order_form(browser_name):
    """Firefox does not restore what was typed into a page with no-store."""
    return form((FILLED if browser_name == "firefox" else EMPTY) + BUTTON)


@in_three_browsers
@kept_or_anew
def test_she_goes_back_and_sends_the_same(person, shop, order_form, back):
    person.open(shop.add_form(order_form), back=back)
    person.order("tea")
    person.go_back()
    person.click("[name=name]")
    person.send()
    person.go_back()
    person.send()
    person.has_saved("tea")


@in_both_browsers
@kept_or_anew
def test_she_goes_back_and_orders_something_else(person, shop, order_form, back):
    person.open(shop.add_form(order_form), back=back)
    person.order("tea")
    person.go_back()
    person.order("milk")
    person.go_back()
    person.send()
    person.has_saved("tea", "milk")


def add_form_with_errors(shop, **policy):
    """Only tea can be ordered. Each page of errors has a heading with the refused name as its id."""
    thanks = shop.add_page('<h1 id="thanks">Thanks</h1>')

    def post(request):
        name = request.POST["name"]
        if name == "tea":
            save(request)
            return redirect(thanks)
        page = shop.show(request, f'<h1 id="{name}">Errors</h1>' + form())
        page.status_code = 400
        return page

    return shop.add_form('<h1 id="first">Order</h1>' + form(), post, **policy)


@in_three_browsers
@pytest.mark.parametrize("mode", ["atomic", "at_most_once"])
def test_she_orders_on_a_page_of_errors_goes_back_twice_and_makes_the_same_correction(person, shop, mode):
    person.open(add_form_with_errors(shop, mode=mode))
    person.order("tee")
    person.find("#tee")
    person.order("tea")
    person.find("#thanks")
    person.window.ask("history.go(-2)")  # After a single Back, WebKit does not show the page of errors.
    person.find("#first")
    person.order("tea")
    person.has_saved("tea")
    assert "sent before" in person.read("h1")


def test_the_refusal_stays_if_she_changes_the_page_again(person, shop):
    person.open(add_form_with_errors(shop))
    person.order("tee")
    person.find("#tee")
    person.order("tea")
    person.go_back(leaving="#thanks", to="#tee")
    for name in ("tea", "teas", "tea"):
        person.go_back(to="#first")
        person.order(name)
    person.has_saved("tea")


@still(Doubled, "No record names the key that the script has made for the second page.")
def test_she_orders_after_back_on_a_page_of_errors_and_again_on_the_first_page(person, shop):
    person.open(add_form_with_errors(shop))
    for name in ("tee", "te"):
        person.order(name)
        person.find(f"#{name}")
    person.go_back(leaving="#te", to="#tee")
    person.order("tea")
    person.go_back(leaving="#thanks", to="#tee")
    person.go_back(leaving="#tee", to="#first")
    person.order("tea")
    person.has_saved("tea")


@kept_or_anew
def test_she_goes_back_from_errors_corrects_the_first_page_and_sends_that_again(person, shop, back):
    person.open(add_form_with_errors(shop, mode="at_most_once"), back=back)
    person.order("tee")
    person.go_back(leaving="#tee", to="#first")
    person.order("tea")
    person.go_back(leaving="#thanks", to="#first")
    person.order("tea")
    person.find("#thanks")
    person.has_saved("tea")


def test_the_new_key_after_back_is_a_uuid_even_without_https(person, shop):
    person.open(shop.add_form(form(), require_uuid=True), host="shop.test")
    assert person.window.ask("return isSecureContext") is False
    person.order("tea")
    person.go_back()
    person.order("milk")
    person.has_saved("tea", "milk")


@in_both_browsers
def test_she_goes_back_and_undoes_a_change(person, shop, order_form):
    person.open(shop.add_form(order_form))
    person.order("tea")
    person.go_back()
    person.fill("teas")
    person.order("tea")
    person.has_saved("tea")


@kept_or_anew
def test_a_new_token_after_back_is_no_change(person, shop, back):
    person.open(shop.add_form(form() + NEW_TOKEN_WITH_EACH_CLICK), back=back)
    person.order("tea")
    person.go_back()
    person.click("[name=name]")
    person.send()
    person.has_saved("tea")


def test_a_form_that_comes_back_with_a_new_time_is_the_same_form(person, shop):
    fields = EMPTY + '<input type="hidden" name="at" value="{% now "u" %}">'
    person.open(shop.add_form(form(fields + BUTTON)), back="anew")
    person.order("tea")
    person.go_back()
    person.send()
    person.has_saved("tea")


@still(Doubled, 'A script cannot tell a project\'s second save button from "Reject" after "Approve".')
def test_she_goes_back_and_tries_another_save_button(person, shop):
    person.open(shop.add_form(form(EMPTY + BUTTON + OTHER_SAVE)))
    person.order("tea")
    person.go_back()
    person.send("#other")
    person.has_saved("tea")


@in_three_browsers
@kept_or_anew
def test_she_approves_goes_back_and_rejects(person, shop, back):
    person.open(shop.add_form(form(HIDDEN + choices("approve", "reject"))), back=back)
    for button in ("#approve", "#reject", "#reject"):
        person.send(button)
        person.go_back(to="#reject")
    person.has_saved("approve", "reject")


@pytest.mark.parametrize("action", ["", 'action="?{}"'], ids=["same_action", "own_actions"])
def test_she_locks_unlocks_and_locks_by_going_back(person, shop, action):
    def show_next_step():
        step = "unlock" if len(list_saved()) % 2 else "lock"
        return form(HIDDEN + choices(step), action.format(step))

    person.open(shop.add_form(show_next_step), back="anew")
    for _ in range(3):
        person.send("button")
        person.go_back(to="button")
    person.has_saved("lock", "unlock", "lock")


@pytest.mark.parametrize(("back", "clicks"), [("kept", "bba"), ("anew", "bba"), ("anew", "aba")])
def test_each_row_of_a_list_gets_its_own_key_back(person, shop, back, clicks):
    person.open(shop.add_form(rows()), back=back)
    for row in clicks:
        person.send(f"#{row}")
        person.go_back(to="#c")
    person.has_saved("a", "b")


WIDGETS = {
    "picker": """<span id="widget" onclick="f.name.value = 'milk'">Pick</span>""",
    "editor": """<div id="widget" contenteditable oninput="f.name.value = this.textContent">tea</div>""",
    "editor_in_frame": """
        <iframe id="widget"
            srcdoc="<body contenteditable style='height: 140px' oninput='parent.f.name.value = this.textContent'>">
        </iframe>
    """,
}


@pytest.mark.parametrize("widget", WIDGETS)
def test_she_goes_back_and_changes_the_form_through_a_widget(person, shop, widget):
    field = '<textarea name="name" hidden>tea</textarea>'
    person.open(shop.add_form(form(HIDDEN + field + WIDGETS[widget] + BUTTON)))
    person.send()
    person.go_back()
    if widget == "picker":
        person.click("#widget")
    else:
        person.fill("milk", "#widget")
    person.send()
    person.has_saved("tea", "milk")


@in_three_browsers
@pytest.mark.parametrize("library", ["turbo", *HTMX])
def test_she_goes_back_to_a_boosted_form_and_sends_the_same(person, shop):
    person.open(shop.add_form(form(FILLED + BUTTON, BOOSTED)))
    person.send()
    person.go_back()
    person.hesitate()
    person.send()
    person.has_saved("tea")


@pytest.mark.parametrize("library", ["turbo", *HTMX])
def test_she_goes_back_to_a_boosted_form_and_orders_something_else(person, shop):
    person.open(shop.add_form(form(attributes=BOOSTED)))
    person.order("tea")
    person.go_back()
    person.order("milk")
    person.has_saved("tea", "milk")


@pytest.mark.parametrize("library", ["turbo", *HTMX])
def test_she_goes_back_to_a_plain_form_that_a_boosted_link_has_fetched(person, shop):
    address = shop.add_form(form(FILLED + BUTTON, 'data-turbo="false" hx-boost="false"'))
    person.open(shop.add_page(f'<a href="{address}" {BOOSTED}>Shop</a>'), back="anew")
    person.follow("a", to="#go")
    person.send()
    person.go_back()
    person.send()
    person.has_saved("tea")


@pytest.mark.parametrize("library", ["turbo", "htmx2"])
def test_she_follows_boosted_links_to_the_form_again_for_a_second_order(person, shop):
    address = shop.add_form(lambda: form(FILLED + BUTTON, BOOSTED) + f'<a id="home" href="{home}" {BOOSTED}>Home</a>')
    home = shop.add_page(f'<a id="shop" href="{address}" {BOOSTED}>Shop</a>')
    person.open(home)
    person.follow("#shop", to="#go")
    person.send()
    person.go_back()
    person.follow("#home", to="#shop")
    person.follow("#shop", to="#go")
    person.send()
    person.has_saved("tea", "tea")


@pytest.mark.parametrize("library", ["htmx2"])
def test_a_dialog_that_she_opens_after_back_is_a_new_form(person, shop):
    dialog = shop.add(lambda request: render(request, form(FILLED + BUTTON, f'hx-post="{page}" hx-target="#dialog"')))
    opener = f'<button id="open" hx-get="{dialog}" hx-target="#dialog">Open</button><div id="dialog"></div>'
    page = shop.add_form(opener + shop.link_away(), save)
    person.open(page, back="anew")
    person.follow("#open", to="#go")
    person.send()
    person.click("a")
    person.go_back(to="#open")
    person.follow("#open", to="#go")
    person.send()
    person.has_saved("tea", "tea")


@pytest.mark.parametrize("library", ["htmx2"])
def test_back_brings_the_key_of_a_form_that_has_stayed(person, shop):
    person.open(shop.add_form(form(FILLED + BUTTON, STAYS) + RESULT + shop.link_away(), save), back="anew")
    person.send()
    person.click("a")
    person.go_back()
    person.send()
    person.has_saved("tea")


@pytest.mark.parametrize("library", ["htmx2"])
def test_back_does_not_bring_the_key_of_a_form_that_a_fresh_one_has_replaced(person, shop):
    html = form(FILLED + BUTTON, REPLACED)
    person.open(shop.add_form(html + shop.link_away(), save_and_show(html)), back="anew")
    person.send()
    person.click("a")
    person.go_back()
    person.send()
    person.has_saved("tea", "tea")
