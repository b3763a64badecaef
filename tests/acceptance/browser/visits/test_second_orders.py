"""On an ordinary page, a second and different order is saved, and what only looks like one is not."""

import threading

import pytest
from django.http import HttpResponse
from django.urls import path
from selenium.webdriver.common.keys import Keys

from django_idempotency.http import idempotent_view
from tests.support.timing.waiting import eventually

from .person import in_three_browsers
from .shop import BUTTON, EMPTY, FILLED, HIDDEN, SENDERS, form, list_saved, on_submit, save
from .widgets import WIDGETS

FETCH = on_submit(SENDERS["fetch"])


def order_two_things(person):
    for name in ("tea", "milk"):
        person.fill(name)
        person.double_click()
    person.has_saved("tea", "milk")


# --- What only looks like a second order ---


@pytest.mark.parametrize("library", ["fetch", "htmx2"])
def test_she_corrects_a_typo_after_the_409_for_a_request_that_a_gateway_has_resent(person, shop, gateway):
    may_end = threading.Event()

    def save_slowly(request):
        may_end.wait(60)
        return save(request)

    gateway.resends = True
    person.open(shop.add_staying_form(post=save_slowly, duplicates_wait=False))
    person.order("te")
    assert gateway.statuses == [409]
    may_end.set()
    eventually(list_saved, "the first request has ended")
    person.order("tea")
    person.has_saved("te")


@pytest.mark.parametrize("library", ["fetch"])
def test_the_refusal_of_her_first_click_is_an_answer_even_after_a_409_for_the_second(person, shop, gateway):
    has_begun, may_end = threading.Event(), threading.Event()

    def decline_tea_slowly(request):
        if request.POST["name"] != "tea":
            return save(request)
        has_begun.set()
        may_end.wait(60)
        save(request, "declined")
        return HttpResponse("Declined", status=402)

    person.open(shop.add_staying_form(post=decline_tea_slowly, duplicates_wait=False))
    person.fill("tea")
    person.click("#go")
    assert has_begun.wait(60)
    person.click("#go")
    eventually(lambda: gateway.statuses == [409], "the second click is refused")
    eventually(lambda: person.window.ask("return probe.pending") == 1, "the page has seen that")
    may_end.set()
    person.settle()
    person.order("milk")
    person.has_saved("declined", "milk")


@in_three_browsers
@pytest.mark.parametrize("library", ["jquery"])
@pytest.mark.parametrize("first", ["", "[name=name]"], ids=["at_once", "after_a_look_at_the_form"])
def test_a_hidden_field_that_a_click_outside_the_form_writes_is_no_change(person, shop, first):
    script = """<p>Close</p><script>$("p").on("click", () => f.clicks.value++)</script>"""
    person.open(shop.add_staying_form(EMPTY + '<input type="hidden" name="clicks" value="0">' + BUTTON, beside=script))
    person.order("tea")
    if first:
        person.click(first)
    person.click("p")
    person.send()
    person.has_saved("tea")


@pytest.mark.parametrize("library", ["fetch"])
def test_a_search_that_fills_nothing_is_no_change_beside_a_countdown(person, shop):
    fields = '<input id="search"><input type="hidden" name="left" value="0">'
    person.open(
        shop.add_staying_form(FILLED + fields + BUTTON, beside="<script>setInterval(() => f.left.value--)</script>")
    )
    person.send()
    person.fill("milk", "#search")
    person.send()
    person.has_saved("tea")


# --- Other ways to send the key ---


@pytest.mark.parametrize("library", ["axios"])
@pytest.mark.parametrize("adapter", ["xhr", "fetch"])
def test_she_orders_two_things_with_the_key_in_the_header(person, shop, adapter):
    api = shop.add(idempotent_view(required=True, scope=lambda request: "ann", endpoint="api")(save))
    script = on_submit(f"""
        const body = new URLSearchParams(new FormData(f));
        const headers = {{ "Idempotency-Key": body.get("_idempotency_key") }};
        body.delete("_idempotency_key");
        axios.post("{api}", body, {{ headers, adapter: "{adapter}" }});
    """)
    person.open(shop.add_page(form() + script))
    order_two_things(person)


@in_three_browsers
@pytest.mark.parametrize(
    "body", ["new FormData(f)", "new URLSearchParams(new FormData(f))"], ids=["multipart", "query"]
)
def test_she_orders_two_things_by_a_request_that_is_built_later(person, shop, body):
    script = on_submit(f"""
        const body = {body};
        await new Promise((resolve) => setTimeout(resolve, 20));
        fetch(new Request("", {{ method: "POST", body }}));
    """)
    person.open(shop.add_form(form() + script, save))
    for name in ("tea", "milk"):
        person.order(name)
    person.has_saved("tea", "milk")


def test_she_orders_two_things_under_the_navigation_api(person, shop):
    script = """<script>navigation.addEventListener("navigate", (event) => {
        event.intercept({ handler: () => fetch(event.destination.url, { method: "POST", body: event.formData }) });
    })</script>"""
    person.open(shop.add_form(form() + script, save))
    order_two_things(person)


def test_she_orders_after_she_has_cancelled_a_dialog(person, shop):
    cancel = '<button id="cancel" formmethod="dialog">Cancel</button>'
    dialog = f'<p onclick="box.show()">Open</p><dialog id="box">{form(EMPTY + BUTTON + cancel)}</dialog>'
    script = f'<script>f.onsubmit = ({{ submitter }}) => submitter.id === "cancel" || !{SENDERS["fetch"]}</script>'
    person.open(shop.add_form(dialog + script, save))
    person.click("p")
    person.click("#cancel")
    person.click("p")
    order_two_things(person)


def test_she_orders_twice_on_a_page_from_the_cache_of_a_service_worker(person, shop, gateway):
    address = shop.add_form(form())
    worker = f"""
        const keepPage = async () => (await caches.open("shop")).add("{address}");
        addEventListener("install", (event) => event.waitUntil(keepPage()));
        addEventListener("fetch", (event) => {{
            if (event.request.method === "GET" && event.request.url.endsWith("{address}")) {{
                event.respondWith(caches.match(event.request));
            }}
        }});
    """
    shop.urlpatterns.append(path("worker.js", lambda request: HttpResponse(worker, "text/javascript")))
    script = (
        "navigator.serviceWorker.register('/worker.js'); navigator.serviceWorker.ready.then(() => (ready.id = 'go'))"
    )
    person.open(shop.add_page(f'<p id="ready">Welcome</p><script>{script}</script>'))
    person.find("#go")
    gateway.fetched.clear()
    for name in ("tea", "milk"):
        person.open(address)
        person.order(name)
        person.find("h1")
    assert address not in gateway.fetched
    person.has_saved("tea", "milk")


# --- Other ways to change the form ---


@in_three_browsers
@pytest.mark.parametrize("library", ["quill", "tinymce"])
def test_she_orders_two_things_in_an_editor_that_writes_its_field_late(person, shop, library):
    widget = WIDGETS[library]
    script = on_submit(f"window.tinymce?.triggerSave(); {SENDERS['fetch']}")
    person.open(shop.add_form(form(HIDDEN + widget.html + BUTTON) + script, save))
    for word in ("tea", "milk"):
        widget.enter(person, word)
        person.double_click()
    person.has_saved(widget.saved_as("tea"), widget.saved_as("milk"))


@pytest.mark.parametrize("library", ["flatpickr"])
def test_she_picks_two_days_in_a_calendar_that_opens_outside_the_form(person, shop):
    widget = WIDGETS["flatpickr"]
    person.open(shop.add_form(form(HIDDEN + widget.html + BUTTON) + FETCH, save))
    for word in ("tea", "milk"):
        widget.enter(person, word)
        person.double_click()
    person.has_saved(widget.saved_as("tea"), widget.saved_as("milk"))


@pytest.mark.parametrize("library", ["fetch"])
def test_a_picker_outside_the_form_changes_a_field_that_she_sees(person, shop):
    person.open(
        shop.add_staying_form(FILLED + BUTTON, beside="""<p onclick="f.elements.name.value = 'milk'">Milk</p>""")
    )
    person.send()
    person.click("p")
    person.double_click()
    person.has_saved("tea", "milk")


BOXES = {
    "mask": '<input type="hidden" name="name"><input id="box" oninput="f.elements.name.value = this.value">',
    "search": """<input name="name" readonly>
        <input id="box" oninput="fetch('/favicon.ico').then(() => (f.elements.name.value = this.value))">""",
}


@pytest.mark.parametrize("library", ["fetch"])
@pytest.mark.parametrize("box", BOXES)
def test_she_orders_two_things_through_a_box_without_a_name(person, shop, box):
    person.open(shop.add_staying_form(HIDDEN + BOXES[box] + BUTTON))
    for name in ("tea", "milk"):
        person.fill(name, "#box")
        person.settle()
        with person.sending():
            person.press(Keys.ENTER)
        person.settle()
    person.has_saved("tea", "milk")


@pytest.mark.parametrize("library", ["fetch"])
@pytest.mark.parametrize("box", ["[name=name]", "#search"])
def test_a_keystroke_does_not_read_the_other_fields(person, shop, box):
    script = """<script>
        window.readings = 0;
        Object.defineProperty(f.street, "value", { get: () => (readings++, "high") });
    </script>"""
    person.open(shop.add_staying_form(EMPTY + '<input name="street"><input id="search">' + BUTTON, beside=script))
    person.order("tea")
    person.fill("m", box)
    readings = person.window.ask("return readings")
    person.press("ilk")
    assert person.window.ask("return readings") == readings > 0
