"""A script sends the form, and the page stays: the next order needs a new key, and a second click the old one."""

import itertools
import threading

import pytest
from django import forms
from django.http import HttpResponse
from django.shortcuts import redirect
from selenium.webdriver.common.keys import Keys

from tests.support.timing.waiting import eventually

from .person import Blocked, Doubled, in_both_browsers, in_three_browsers, still
from .shop import (
    BUTTON,
    EMPTY,
    FILLED,
    HIDDEN,
    HTMX,
    NEW_TOKEN_WITH_EACH_CLICK,
    REPLACED,
    RESULT,
    SENDERS,
    STAYS,
    choices,
    form,
    render,
    rows,
    save,
    save_and_show,
)

with_htmx = pytest.mark.parametrize("library", ["htmx2"])
with_each_htmx = pytest.mark.parametrize("library", HTMX)

SHOWS_NOTHING = 'hx-swap="none"'
ONLY_TEA = HIDDEN + '<input type="hidden" name="name" value="tea">' + BUTTON


# --- The next order ---


@in_three_browsers
@pytest.mark.parametrize("library", [*HTMX, "turbo", *SENDERS])
def test_she_orders_two_things_with_a_double_click_each(person, shop):
    person.open(shop.add_staying_form())
    for name in ("tea", "milk"):
        person.fill(name)
        person.double_click()
    person.has_saved("tea", "milk")


@pytest.mark.parametrize("library", ["turbo"])
def test_she_orders_two_things_into_a_turbo_frame(person, shop):
    frame = '<turbo-frame id="list"></turbo-frame>'
    done = shop.add(lambda request: HttpResponse(frame))

    def post(request):
        save(request)
        return redirect(done)

    person.open(shop.add_form(form(attributes='data-turbo-frame="list"') + frame, post))
    person.fill("tea")
    person.double_click()
    person.order("milk")
    person.has_saved("tea", "milk")


@with_htmx
def test_she_orders_two_things_although_each_click_has_a_new_token(person, shop):
    person.open(shop.add_staying_form(beside=NEW_TOKEN_WITH_EACH_CLICK))
    person.fill("tea")
    person.double_click()
    person.order("milk")
    person.has_saved("tea", "milk")


@with_each_htmx
def test_she_orders_three_things_while_htmx_aborts_their_validation(person, shop):
    person.open(shop.add_staying_form(shop.validated_fields('hx-sync="closest form:abort"') + BUTTON))
    for name in ("tea", "milk", "rum"):
        person.fill(name)
        person.double_click()
    person.has_saved("tea", "milk", "rum")


@with_htmx
def test_no_validation_at_the_address_of_the_form_is_refused_between_two_orders(person, shop, gateway):
    def post(request):
        return HttpResponse("valid") if request.headers.get("HX-Trigger") == "field" else save(request)

    field = f'<input id="field" name="name" {STAYS} hx-trigger="input">'
    person.open(shop.add_staying_form(HIDDEN + field + BUTTON, post=post))
    for name in ("tea", "milk"):
        with person.sending():
            person.fill(name)
        person.settle()
        person.double_click()
    person.has_saved("tea", "milk")
    if 422 in gateway.statuses:
        raise Blocked(gateway.statuses)


@with_htmx
def test_she_types_the_same_again_into_a_form_that_was_reset(person, shop):
    script = '<script>addEventListener("htmx:afterRequest", () => f.reset())</script>'
    person.open(shop.add_staying_form(beside=script))
    for name in ("tea", "milk", "milk"):
        person.order(name)
    person.has_saved("tea", "milk", "milk")


@with_htmx
def test_she_locks_unlocks_and_locks_on_one_page(person, shop):
    person.open(shop.add_staying_form(HIDDEN + choices("lock", "unlock")))
    for button in ("#lock", "#unlock", "#lock"):
        person.send(button)
    person.has_saved("lock", "unlock", "lock")


@with_htmx
def test_she_double_clicks_in_two_rows(person, shop):
    person.open(shop.add_form(rows(STAYS) + RESULT, save))
    person.double_click("#a")
    person.double_click("#b")
    person.has_saved("a", "b")


@with_htmx
def test_she_sends_the_form_after_two_previews(person, shop):
    def post(request):
        return HttpResponse("A preview") if "preview" in request.POST else save(request)

    person.open(shop.add_staying_form(EMPTY + '<button id="look" name="preview">Preview</button>' + BUTTON, post=post))
    person.order("te", "#look")
    person.order("tea", "#look")
    person.send()
    person.has_saved("tea")


@with_each_htmx
def test_she_orders_two_things_by_a_button_with_hx_post(person, shop):
    person.open(shop.add_form(f'<form>{EMPTY}<button id="go" {STAYS}>Add</button></form>{RESULT}', save))
    person.order("tea")
    person.order("milk")
    person.has_saved("tea", "milk")


@with_each_htmx
def test_she_orders_two_things_by_a_button_that_includes_the_form(person, shop):
    person.open(shop.add_form(f'{form(EMPTY)}<button id="go" {STAYS} hx-include="#f">Add</button>{RESULT}', save))
    person.fill("tea")
    person.double_click()
    person.order("milk")
    person.has_saved("tea", "milk")


@with_each_htmx
def test_she_orders_two_things_by_buttons_with_hx_vals(person, shop):
    buttons = [f"""<button id="{name}" {STAYS} hx-vals='{{"name": "{name}"}}'>Add</button>""" for name in ("a", "b")]
    person.open(shop.add_form(form(HIDDEN + "".join(buttons)) + RESULT, save))
    person.send("#a")
    person.send("#b")
    person.has_saved("a", "b")


@with_each_htmx
def test_she_chooses_two_things_in_a_form_that_is_sent_at_each_change(person, shop):
    select = '<select name="name"><option></option><option>tea</option><option>milk</option></select>'
    person.open(shop.add_staying_form(HIDDEN + select, 'hx-trigger="change"'))
    person.press(Keys.TAB)
    for _ in range(2):
        with person.sending():
            person.press(Keys.DOWN)
        person.settle()
    person.has_saved("tea", "milk")


@with_each_htmx
def test_she_picks_two_things_for_a_hidden_field(person, shop):
    picks = "".join(f"""<p id="{name}" onclick="f.name.value = '{name}'">{name}</p>""" for name in ("tea", "milk"))
    person.open(shop.add_staying_form(HIDDEN + '<input type="hidden" name="name">' + picks + BUTTON))
    for pick in ("#tea", "#milk"):
        person.click(pick)
        person.send()
    person.has_saved("tea", "milk")


@still(Blocked, "The page sees no change. The guide to payments has a key for such a form.")
@with_htmx
def test_she_tries_another_card_in_the_frame_of_the_processor(person, shop):
    tries = itertools.count()

    def post(request):
        return save(request) if next(tries) else HttpResponse("Declined", status=402)

    frame = """<iframe srcdoc="<input style='width: 280px; height: 130px'>"></iframe>"""
    person.open(shop.add_staying_form(ONLY_TEA + frame, beside=NEW_TOKEN_WITH_EACH_CLICK, post=post))
    person.send()
    person.fill("4242", "iframe")
    person.hesitate()
    person.send()
    person.has_saved("tea")


@still(Blocked, "Dropzone sends the form's key with each file. The guide has a recipe.")
@pytest.mark.parametrize("library", ["dropzone"])
def test_she_uploads_three_files_through_dropzone_with_the_tag(person, shop, tmp_path):
    html = form(HIDDEN, 'action="{{ request.path }}"') + '<script>new Dropzone("#f")</script>'
    person.open(shop.add_form(html, lambda request: save(request, request.FILES["file"].name)))
    person.upload(tmp_path, "a", "b", "c")
    person.has_saved("a", "b", "c")


# --- The same order again ---


@with_htmx
@pytest.mark.parametrize(
    "attribute",
    ["data-repeatable", pytest.param("", id="plain", marks=still(Blocked, "Impatience looks the same."))],
)
def test_she_adds_the_same_to_her_basket_three_times(person, shop, attribute):
    person.open(shop.add_staying_form(ONLY_TEA, attribute))
    person.double_click()
    for _ in range(2):
        person.hesitate()
        person.send()
    person.has_saved("tea", "tea", "tea")


@with_htmx
def test_she_adds_the_same_three_times_by_a_form_that_is_replaced(person, shop):
    html = form(ONLY_TEA, REPLACED)
    person.open(shop.add_form(html, save_and_show(html)))
    for _ in range(3):
        person.send()
    person.has_saved("tea", "tea", "tea")


# --- Clicks that mean no further order ---


@still(Doubled, "The second click meets a new form with a new key. The guide's recipe delays the swap.")
@with_htmx
def test_she_double_clicks_on_a_form_that_is_replaced_at_once(person, shop):
    html = form(FILLED + BUTTON, f'{REPLACED} hx-sync="this:drop"')
    person.open(shop.add_form(html, save_and_show(html)))
    person.double_click()
    person.has_saved("tea")


@pytest.mark.parametrize(("library", "swapped"), [("htmx2", "errors"), ("htmx2", "form"), ("htmx4", "form")])
def test_she_double_clicks_on_a_form_whose_view_saves_and_shows_errors(person, shop, swapped):
    errors = "{{ form.errors }}"
    delayed = 'hx-post="{{ request.path }}" hx-swap="outerHTML swap:500ms"'
    html = form(FILLED + BUTTON + errors, delayed if swapped == "form" else STAYS)

    def post(request):
        save(request)
        bound = forms.Form(request.POST)
        bound.add_error(None, "One row has no amount.")
        return render(request, html if swapped == "form" else errors, form=bound)

    person.open(shop.add_form(html + RESULT, post))
    person.double_click()
    person.has_saved("tea")


@with_htmx
@pytest.mark.parametrize("header", ["HX-Redirect", "HX-Location"])
def test_she_clicks_again_while_the_next_page_loads(person, shop, header):
    has_clicked = threading.Event()

    def thank_slowly(request):
        has_clicked.wait(60)
        return HttpResponse("<h1>Thanks</h1>")

    def post(request):
        save(request)
        return HttpResponse(headers={header: thanks})

    thanks = shop.add(thank_slowly)
    person.open(shop.add_staying_form(attributes=SHOWS_NOTHING, post=post))
    person.fill("tea")
    button = person.find("#go")
    with person.sending():
        person.click(button)
    eventually(person.gateway.is_idle, "the answer")
    person.hesitate(1.8)
    with person.sending():
        person.click(button)
    has_clicked.set()
    person.has_saved("tea")


@pytest.mark.parametrize("library", ["fetch"])
def test_she_clicks_again_because_the_script_shows_no_answer(person, shop):
    person.open(shop.add_staying_form())
    person.order("tea")
    person.hesitate(1.5)
    person.send()
    person.has_saved("tea")


@with_htmx
@pytest.mark.parametrize("between", ["input[name=name]", "p", "label", "#close", "#show"])
def test_she_clicks_on_something_that_changes_nothing_and_sends_again(person, shop, between):
    extras = '<p>Delivery in two days</p><label>Name</label><button type="button" id="show">Show</button>'
    message = '<button id="close" onclick="this.hidden = true">Close</button>'
    person.open(shop.add_staying_form(EMPTY + extras + BUTTON, SHOWS_NOTHING, beside=message))
    person.order("tea")
    person.click(between)
    person.send()
    person.has_saved("tea")


@in_both_browsers
@with_htmx
def test_she_undoes_a_change_and_sends_again(person, shop):
    person.open(shop.add_staying_form())
    person.order("tea")
    person.fill("teas")
    person.order("tea")
    person.has_saved("tea")


# --- A late or lost answer ---


@with_each_htmx
def test_she_clicks_again_before_htmx_has_the_answer(person, shop):
    person.open(shop.add_staying_form())
    person.fill("tea")
    with person.without_answer():
        person.send()
        person.hesitate()
        person.click("#go")
    person.has_saved("tea")


@in_both_browsers
@pytest.mark.parametrize("library", ["htmx2", "fetch"])
def test_she_corrects_a_typo_before_the_script_has_the_answer(person, shop):
    person.open(shop.add_staying_form())
    with person.without_answer():
        person.order("te")
        person.fill("tea")
        person.click("#go")
    person.has_saved("te")


@still(Blocked, "A corrected typo looks the same, and must not be saved twice.")
@with_htmx
def test_she_sends_the_next_line_before_the_answer(person, shop):
    person.open(shop.add_staying_form())
    with person.without_answer():
        person.order("tea")
        person.fill("milk")
        person.click("#go")
    person.has_saved("tea", "milk")


@with_htmx
def test_she_types_the_next_line_before_the_answer_and_sends_it_afterwards(person, shop):
    person.open(shop.add_staying_form())
    person.fill("tea")
    with person.without_answer():
        with person.sending():
            person.press(Keys.ENTER)
        person.fill("milk")
    with person.sending():
        person.press(Keys.ENTER)
    person.has_saved("tea", "milk")


@pytest.mark.parametrize("library", [*HTMX, "turbo"])
def test_after_a_lost_answer_another_amount_is_saved_only_after_a_reload(person, shop, gateway, library):
    gateway.loses = "response"
    person.open(shop.add_staying_form(attributes=SHOWS_NOTHING))
    person.order("10")
    if library != "turbo":  # Turbo shows the gateway's page in the place of the form.
        person.order("20")
        person.hesitate()
        person.send()
    person.reload()
    person.order("30")
    person.has_saved("10", "30")


@with_htmx
def test_after_a_lost_request_she_orders_other_amounts(person, shop, gateway):
    gateway.loses = "request"
    person.open(shop.add_staying_form())
    for amount in ("10", "20", "30"):
        person.order(amount)
    person.has_saved("20", "30")


@with_htmx
def test_after_a_lost_answer_she_retries_and_then_orders_another_amount(person, shop, gateway):
    gateway.loses = "response"
    person.open(shop.add_staying_form())
    person.order("10")
    person.hesitate()
    person.send()
    person.order("20")
    person.has_saved("10", "20")


@with_htmx
def test_a_validation_does_not_make_up_for_a_lost_answer(person, shop, gateway):
    gateway.loses = "response"
    person.open(shop.add_staying_form(shop.validated_fields() + BUTTON))
    person.order("10")
    person.fill("20")
    person.press(Keys.TAB)
    person.settle()
    person.send()
    person.has_saved("10")
