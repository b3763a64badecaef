"""forms.js among the scripts of a page: they do not mislead it, and it is never in their way."""

import os

import pytest
from django.http import HttpResponse
from django.views.decorators.csrf import csrf_exempt
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from .person import in_both_browsers
from .shop import BUTTON, EMPTY, FILLED, HIDDEN, HTMX, RESULT, STAYS, choices, form, list_saved, render, save

with_htmx = pytest.mark.parametrize("library", ["htmx2"])
with_each_htmx = pytest.mark.parametrize("library", HTMX)


# --- What is no change ---

CHANGING_SCRIPTS = {
    "editor": """
        <textarea name="text" form="f" hidden></textarea>
        <script>f.addEventListener("submit", () => (f.text.value = "What was written in the editor"))</script>
    """,
    "busy": """<script>f.addEventListener("submit", ({ submitter }) => (submitter.value = "Please wait"))</script>""",
    "countdown": """
        <input type="hidden" name="left" value="0" form="f"><script>setInterval(() => f.left.value--)</script>
    """,
    "price": '<input name="price" value="0" form="f"><script>setInterval(() => f.price.value++)</script>',
    "empty_file": '<input type="file" name="receipt" form="f">',
}


@pytest.mark.parametrize("script", CHANGING_SCRIPTS)
def test_what_only_a_script_changes_is_no_change(person, shop, script):
    button = '<input id="go" type="submit" name="go" value="Order">'
    person.open(shop.add_form(form(FILLED + button) + CHANGING_SCRIPTS[script]))
    person.send()
    person.go_back()
    person.click("[name=name]")
    person.send()
    person.has_saved("tea")


def test_two_equal_buttons_are_one_button(person, shop):
    person.open(shop.add_form(form(BUTTON + FILLED + '<button id="below">Order</button>')))
    person.send()
    person.go_back()
    person.send("#below")
    person.has_saved("tea")


def test_buttons_with_their_own_addresses_are_two_buttons(person, shop):
    buttons = '<button id="go" formaction="?a">Approve</button><button id="other" formaction="?b">Reject</button>'
    person.open(shop.add_form(form(FILLED + buttons)))
    person.send()
    person.go_back()
    person.send("#other")
    person.has_saved("tea", "tea")


def test_another_button_whose_question_she_cancels_leaves_the_old_key(person, shop):
    script = """<script>f.onsubmit = ({ submitter }) => submitter.id !== "reject"</script>"""
    person.open(shop.add_form(form(HIDDEN + choices("approve", "reject")) + script))
    person.send("#approve")
    person.go_back(to="#reject")
    person.click("#reject")
    person.send("#approve")
    person.has_saved("approve")


@with_each_htmx
def test_a_button_that_only_checks_the_form_does_not_make_a_second_order(person, shop):
    address = shop.add(lambda request: HttpResponse("valid"), "aside")
    check = f'<button type="button" id="check" hx-post="{address}" hx-target="#result">Check</button>'
    person.open(shop.add_staying_form(FILLED + check + BUTTON))
    person.send()
    person.click("#check")
    assert person.read("#result") == "valid"
    person.send()
    person.has_saved("tea")


# --- What is no answer ---

STOPPING_SCRIPTS = {
    "submit": "go.onclick = (event) => (event.preventDefault(), f.submit())",
    "requestSubmit": "f.onsubmit = ({ submitter }) => !submitter || (setTimeout(() => f.requestSubmit()), false)",
    "stopPropagation": "f.onsubmit = (event) => event.stopPropagation()",
    "reads_first": "f.onsubmit = () => void new FormData(f)",
}


@in_both_browsers
@pytest.mark.parametrize("script", STOPPING_SCRIPTS)
def test_a_form_that_a_script_lets_the_browser_send_awaits_the_next_page(person, shop, script):
    person.open(shop.add_form(f"{form(FILLED + BUTTON)}<script>{STOPPING_SCRIPTS[script]}</script>"))
    person.send()
    person.go_back()
    person.fill("mil")
    field, button = person.find("[name=name]"), person.find("#go")
    with person.without_answer():
        person.send(button)
        person.click(field)
        person.press("k")
        person.send(button)
    person.has_saved("tea", "mil")


@with_each_htmx
def test_an_order_that_the_page_gives_up_after_a_validation_has_no_answer(person, shop):
    person.open(shop.add_staying_form(shop.validated_fields() + BUTTON))
    person.fill("10")
    person.press(Keys.TAB)
    assert person.read("#result") == "valid"
    with person.without_answer():
        person.send()
        person.window.ask("htmx.trigger(f, 'htmx:abort')")  # as at a time-out
    person.order("20")
    person.has_saved("10")


@with_htmx
def test_a_link_within_the_page_does_not_make_up_for_a_lost_answer(person, shop, gateway):
    gateway.loses = "response"
    person.open(shop.add_staying_form(beside='<a href="#help">Help</a>'))
    person.order("10")
    person.click("a")
    person.order("20")
    person.has_saved("10")


@with_each_htmx
def test_the_replay_of_a_lost_refusal_is_an_answer(person, shop, gateway):
    def post(request):
        return HttpResponse("Sold out", status=404) if request.POST["name"] == "tea" else save(request)

    gateway.loses = "response"
    person.open(shop.add_staying_form(attributes='hx-swap="none"', post=post))
    person.order("tea")
    person.send()
    person.order("milk")
    person.has_saved("milk")


# --- Other ways to change and send a form ---


@with_htmx
def test_a_picker_may_act_on_the_mouse_button_and_stop_the_event(person, shop):
    picker = """<p onmouseup="f.name.value = 'milk'; event.stopPropagation()">Milk</p>"""
    person.open(shop.add_staying_form(HIDDEN + '<input type="hidden" name="name" value="tea">' + picker + BUTTON))
    person.send()
    person.click("p")
    person.send()
    person.has_saved("tea", "milk")


@pytest.mark.parametrize("library", ["fetch"])
def test_another_file_of_the_same_name_and_size_is_a_change(person, shop, tmp_path):
    def post(request):
        return save(request, request.FILES["file"].read().decode())

    person.open(shop.add_staying_form(HIDDEN + '<p>Receipt</p><input type="file" name="file">' + BUTTON, post=post))
    for modified_at, text in enumerate(("tea", "rum"), start=1):
        file = tmp_path / text / "receipt"
        file.parent.mkdir()
        file.write_text(text)
        os.utime(file, (modified_at, modified_at))
        person.click("p")  # The driver chooses the file without the click that opens the dialog.
        person.window.driver.find_element(By.NAME, "file").send_keys(str(file))
        person.send()
    person.has_saved("tea", "rum")


def test_a_form_that_is_sent_as_a_beacon_gets_its_key_back(person, shop):
    script = "<script>f.onsubmit = () => !navigator.sendBeacon(location.href, new FormData(f))</script>"
    person.open(shop.add_form(form(FILLED + BUTTON) + script + shop.link_away(), save), back="anew")
    person.send()
    person.click("a")
    person.go_back()
    person.send()
    person.has_saved("tea")


@with_each_htmx
@pytest.mark.parametrize("kind", ["submit", "button"])
def test_a_fetched_form_orders_two_things_although_it_loads_forms_js_again(person, shop, kind):
    script = '<script src="/static/django_idempotency/forms.js"></script>'
    post = shop.add_form("", save)
    button = f'<button id="go" type="{kind}" hx-post="{post}" hx-target="#result">Order</button>'
    dialog = shop.add(lambda request: render(request, form(EMPTY + button) + script))
    person.open(shop.add_page(f'<a hx-get="{dialog}" hx-target="#dialog">Open</a><div id="dialog"></div>{RESULT}'))
    person.follow("a", to="#go")
    for name in ("tea", "milk"):
        person.fill(name)
        person.double_click()
    person.has_saved("tea", "milk")


@with_each_htmx
@pytest.mark.parametrize("is_precognition", [False, True])
def test_she_orders_after_validations_and_errors_at_the_address_of_the_form(person, shop, is_precognition):
    def post(request):
        name, headers = request.POST["name"], request.headers
        if "!" in name:
            return HttpResponse("wrong")
        if "Precognition" in headers or "field" in headers.get("HX-Source", headers.get("HX-Trigger", "")):
            return HttpResponse("valid")
        return save(request)

    # A client of Precognition sends what the button would send, and one header more.
    script = """<script>
        const validate = () =>
            fetch("", { method: "POST", body: new URLSearchParams(new FormData(f)), headers: { Precognition: 1 } });
    </script>"""
    trigger = 'oninput="validate()"' if is_precognition else f'{STAYS} hx-trigger="input"'
    person.open(shop.add_staying_form(f'{HIDDEN}<input id="field" name="name" {trigger}>{BUTTON}{script}', post=post))
    person.click("#field")
    for key in ("t", "!"):
        person.press(key)
        person.settle()
    person.send()
    assert person.read("#result") == "wrong"
    person.order("t")
    person.has_saved("t")


@with_htmx
def test_a_link_to_the_top_that_opens_a_dialog_is_not_back(person, shop):
    attributes = f'hx-post="{shop.add_form("", save)}" hx-swap="delete"'
    dialog = shop.add(lambda request: render(request, form(FILLED + BUTTON, attributes)))
    link = f"""<a href="#" onclick="htmx.ajax('GET', '{dialog}', '#dialog')">Open</a><div id="dialog"></div>"""
    person.open(shop.add_page(link))
    for _ in range(2):
        person.follow("a", to="#go")
        person.send()
    person.has_saved("tea", "tea")


def test_a_second_click_on_a_disabled_button_does_not_hide_the_next_equal_entry(person, shop):
    script = """<script>f.onsubmit = async (event) => {
        event.preventDefault();
        go.disabled = true;
        await fetch("", { method: "POST", body: new FormData(f) });
        f.reset();
        go.disabled = false;
    }</script>"""
    person.open(shop.add_form(form() + script, save))
    person.fill("tea")
    with person.without_answer():
        person.send()
        person.click("#go")
    person.order("tea")
    person.has_saved("tea", "tea")


@pytest.mark.parametrize("library", ["fetch"])
def test_an_editor_may_fill_its_field_at_the_click(person, shop):
    editor = '<p id="editor" contenteditable>Text</p><textarea name="name" hidden></textarea>'
    button = '<button id="go" onclick="f.name.value = editor.innerText">Save</button>'
    person.open(shop.add_staying_form(HIDDEN + editor + button))
    for text in ("tea", "milk"):
        person.fill(text, "#editor")
        person.send()
    person.has_saved("tea", "milk")


# --- Never in the way ---


def test_a_request_without_the_field_passes_untouched(person, shop):
    echo = shop.add(csrf_exempt(lambda request: HttpResponse(request.body)), "aside")
    person.open(shop.add_form(form()))
    script = """
        const [address, done] = arguments;
        const request = new Request(address, { method: "POST", body: "a" });
        const [first, firstOfBrowser] = [fetch(request), probe.lastFetch];
        const [second, secondOfBrowser] = [fetch(address, { method: "POST", body: new Blob(["b"]) }), probe.lastFetch];
        const xhr = new XMLHttpRequest();
        xhr.open("POST", address, false);
        xhr.send("_idempotency_key=unknown");
        const texts = [first, second].map(async (response) => (await response).text());
        const mistake = fetch().catch((error) => error.name);
        Promise.all([first === firstOfBrowser, second === secondOfBrowser, ...texts, xhr.response, mistake]).then(done);
    """
    seen = person.window.driver.execute_async_script(script, echo)
    assert seen == [True, True, "a", "b", "_idempotency_key=unknown", "TypeError"]


def test_the_page_gets_the_error_of_a_form_that_it_could_not_send(person, shop):
    person.open(shop.add_form(form()))
    script = """
        const options = { method: "POST", body: new FormData(f), signal: AbortSignal.abort("given up") };
        fetch("", options).catch(arguments[0]);
    """
    assert person.window.driver.execute_async_script(script) == "given up"


@pytest.mark.parametrize("library", ["browser", "submit", "fetch", "jquery"])
def test_an_error_of_forms_js_stops_no_request(person, shop, library):
    shop.head = "<script>TextEncoder.prototype.encode = () => { throw new Error('broken') }</script>"
    if library in ("browser", "submit"):
        person.open(shop.add_form(f"{form()}<script>{STOPPING_SCRIPTS.get(library, '')}</script>"))
    else:
        person.open(shop.add_staying_form())
    person.order("tea")
    assert list_saved() == ["tea"]


def test_back_brings_the_key_although_the_storage_is_forbidden(person, shop):
    shop.head = "<script>Object.defineProperty(window, 'sessionStorage', { get() { throw new Error() } })</script>"
    person.open(shop.add_form(form(FILLED + BUTTON)), back="anew")
    person.send()
    person.go_back()
    person.send()
    person.has_saved("tea")


@pytest.mark.parametrize("library", ["fetch"])
def test_a_text_in_the_state_of_the_history_stays_in_an_old_browser(person, shop):
    shop.head = "<script>window.navigation = undefined; history.replaceState('step 2', '')</script>"
    person.open(shop.add_staying_form())
    person.order("tea")
    assert person.window.ask("return history.state") == "step 2"
    person.has_saved("tea")
