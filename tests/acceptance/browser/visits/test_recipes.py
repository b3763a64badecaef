"""The recipes of docs/how-to/forms.md for htmx, Dropzone and an iframe, as they are printed, and how each fails."""

import threading
from functools import wraps

import pytest
from django import forms
from django.views.decorators.cache import never_cache
from django.views.decorators.clickjacking import xframe_options_exempt
from django.views.decorators.csrf import csrf_exempt

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from django_idempotency.scopes import by_user_or_session, remember_guest
from tests.support.repository.recipes import find_recipe
from tests.support.timing.waiting import eventually

from .shop import HIDDEN, HTMX, list_saved, render, save

with_each_htmx = pytest.mark.parametrize("library", HTMX)

DELAY = " swap:500ms"


def find_html(words):
    return find_recipe("forms.md", words, language="html")


# --- A form that htmx swaps ---


class ImportForm(forms.Form):
    name = forms.RegexField("^[a-z]+$")


@pytest.fixture
def swapped_form():
    return find_html("hx-headers")


@pytest.fixture
def open_import(person, shop, library):
    """The view saves what it gets, even if the form has errors, as an import saves its good rows."""
    shop.head = find_html("htmx-config") if library == "htmx2" else ""

    def open_import(html, save=save, **policy):
        fragment = html.partition("</form>")[0] + "</form>"

        def post(request):
            saved = save(request)
            form = ImportForm(request.POST)
            return saved if form.is_valid() else render(request, fragment, form=form)

        person.open(shop.add_form(html.replace("{{ form }}", str(ImportForm())), post, **policy))

    return open_import


@with_each_htmx
def test_the_swapped_form_saves_a_double_click_once_and_then_its_correction(person, open_import, swapped_form):
    open_import(swapped_form)
    person.fill("tea!")
    person.double_click("button")
    assert "valid value" in person.read("form")
    person.fill("tea")
    person.double_click("button")
    person.has_saved("tea!", "tea")


@with_each_htmx
def test_the_swapped_form_saves_two_clicks_before_the_answer_once(person, open_import, swapped_form):
    open_import(swapped_form)
    with person.without_answer():
        person.order("tea!", "button")
        person.click("button")
    assert "valid value" in person.read("form")
    person.has_saved("tea!")


@with_each_htmx
def test_without_its_delay_the_swapped_form_saves_a_double_click_twice(person, open_import, swapped_form):
    # With errors above it, the button would move away from the second click.
    open_import(swapped_form.replace(DELAY, "").replace("<button", '<button style="position: fixed; top: 200px"'))
    person.fill("tea!")
    person.double_click("button")
    assert list_saved() == ["tea!", "tea!"]


@with_each_htmx
def test_a_504_and_a_422_appear_beside_the_swapped_form(person, gateway, open_import, swapped_form):
    gateway.loses = "response"
    open_import(swapped_form)
    person.order("tea", "button")
    assert "Gateway Timeout" in person.read("#problem")
    person.order("milk", "button")
    assert person.read("#problem h1") == "This form was sent before, with other content"
    person.order("tea", "button")
    assert "Saved" in person.read("body")
    person.has_saved("tea")


@with_each_htmx
def test_a_409_appears_beside_the_swapped_form(person, open_import, swapped_form):
    has_begun, may_end = threading.Event(), threading.Event()

    def save_slowly(request):
        has_begun.set()
        may_end.wait(60)
        return save(request)

    open_import(swapped_form, save_slowly, duplicates_wait=False)
    person.fill("tea")
    person.click("button")
    eventually(has_begun.is_set, "the view begins")
    person.window.ask("htmx.trigger(document.forms[0], 'htmx:abort')")  # as at a time-out
    person.click("button")
    person.find("#problem h1")
    may_end.set()
    assert "Please reload" in person.read("#problem")
    person.send("button")
    person.has_saved("tea")


@pytest.mark.parametrize(("library", "shown"), [("htmx2", "Order"), ("htmx4", "This form was sent before")])
def test_by_default_htmx_2_hides_a_422_and_htmx_4_replaces_the_form(person, shop, swapped_form, gateway, shown):
    html = swapped_form.replace("hx-status:4xx", "title").replace("{{ form }}", '<input name="name">')
    gateway.loses = "response"
    person.open(shop.add_form(html, save))
    person.order("tea", "button")
    person.order("milk", "button")
    assert gateway.statuses == [504, 422]
    assert person.read("body").strip().startswith(shown)


# --- An htmx button outside a form ---


@pytest.fixture
def open_button(person, shop):
    button = find_html("closest span")

    def open_button(page=button):
        def post(request):
            save(request, "tea")
            return render(request, page)

        person.open(shop.add_form(page, post))

    return open_button


@with_each_htmx
def test_the_button_adds_one_for_each_double_click(person, open_button):
    open_button()
    person.double_click("button")
    with person.without_answer():
        person.send("button")
        person.click("button")
    person.has_saved("tea", "tea")


@with_each_htmx
def test_the_button_keeps_its_key_after_a_lost_answer(person, gateway, open_button):
    gateway.loses = "response"
    open_button()
    person.send("button")
    person.send("button")
    assert gateway.statuses == [504, 200]
    person.has_saved("tea")


@with_each_htmx
def test_a_button_that_is_not_swapped_adds_only_once(person, open_button):
    open_button(find_html("closest span").replace(f"outerHTML{DELAY}", "none"))
    person.send("button")
    person.hesitate()
    person.send("button")
    assert list_saved() == ["tea"]


# --- Dropzone ---


@pytest.fixture
def open_dropzone(person, shop):
    def open_dropzone(html):
        person.open(shop.add_form(html, lambda request: save(request, request.FILES["file"].name), require_uuid=True))

    shop.library = "dropzone"
    return open_dropzone


def test_dropzone_saves_each_file_once_although_one_is_retried(person, gateway, open_dropzone, tmp_path):
    retry = """<button onclick="
        for (const file of upload.dropzone.getFilesWithStatus('error')) file.status = 'queued';
        upload.dropzone.processQueue();
    ">Retry</button>"""
    gateway.loses = "response"
    open_dropzone(retry + find_html("Dropzone"))
    person.upload(tmp_path, "a", "b", "c")
    person.send("button")
    assert sorted(gateway.statuses) == [200, 200, 200, 504]
    person.has_saved("a", "b", "c")


def test_dropzone_saves_a_file_again_that_is_chosen_again(person, open_dropzone, tmp_path):
    open_dropzone(find_html("Dropzone"))
    for _ in range(2):
        person.upload(tmp_path, "a")
    assert list_saved() == ["a", "a"]


def test_with_the_tag_the_recipe_for_dropzone_saves_one_file(person, open_dropzone, tmp_path):
    open_dropzone(find_html("Dropzone").replace("</form>", "{% idempotency_key %}</form>"))
    person.upload(tmp_path, "a", "b", "c")
    assert len(list_saved()) == 1


# --- A guest in an iframe ---


def book(request):
    if request.method == "POST":
        return save(request, "table")
    remember_guest(request)
    button = '<button style="position: fixed; inset: 0; width: 100%">Book</button>'
    return render(request, f'<form method="post">{HIDDEN}{button}</form>').render()


def behind_a_cdn(view):
    """The tag keeps a page out of Django's cache, but a CDN goes by the headers alone."""
    kept = []

    @wraps(view)
    def serve(request):
        if request.method == "GET" and kept:
            return kept[0]
        response = view(request)
        if request.method == "GET" and "no-store" not in response.get("Cache-Control", ""):
            kept.append(response)
        return response

    return serve


@pytest.fixture
def embed(person, shop):
    """Return the address of a page that has the recipe's view in a frame, behind a cache."""

    def embed(old="", new=""):
        recipe = find_recipe("forms.md", "def book").replace("...", "return handle(request)").replace(old, new)
        decorators = csrf_exempt, xframe_options_exempt, never_cache, idempotent_view, by_user_or_session
        names = {each.__name__: each for each in decorators} | {"from_form": from_form, "handle": book}
        exec(recipe, names := names | {"__name__": "shop.views"})
        address = shop.add(behind_a_cdn(names["book"]))
        return shop.add_page(f'<iframe src="http://shop.test:{person.port}{address}"></iframe>')

    return embed


def click_twice_as_a_guest(person, page):
    """Without cookies, each visit is that of another guest."""
    person.open(page, host="blog.test")
    frame, arrived = person.find("iframe"), person.gateway.arrived
    wanted = len(arrived) + 2
    with person.without_answer():
        # A frame of another site ignores clicks until its own process has drawn it.
        eventually(lambda: person.click(frame) or len(arrived) >= wanted, "two clicks arrive", pause=0.3)


def test_two_guests_in_a_frame_book_once_each(person, embed):
    page = embed()
    for _ in range(2):
        click_twice_as_a_guest(person, page)
    person.has_saved("table", "table")


def test_the_second_guest_of_a_cached_frame_books_nothing(person, embed):
    page = embed("@never_cache\n")
    for _ in range(2):
        click_twice_as_a_guest(person, page)
    assert list_saved() == ["table"]


@pytest.mark.parametrize(
    "change",
    [('lambda request: "everybody"', "by_user_or_session"), ("@csrf_exempt\n", "")],
    ids=["session", "csrf_token"],
)
def test_a_guest_in_a_frame_is_refused_by_what_needs_a_cookie(person, gateway, embed, change):
    click_twice_as_a_guest(person, embed(*change))
    assert (set(gateway.statuses), list_saved()) == ({403}, [])
