"""Fields that a real library or a script draws. Each sends what the person has entered under the name "name"."""

from collections.abc import Callable
from typing import NamedTuple

from tests.support.timing.waiting import eventually

from .person import Person

_DAYS = {"tea": 10, "milk": 20}


class Widget(NamedTuple):
    html: str
    """It goes inside the form."""
    enter: Callable[[Person, str], None]
    """It takes "tea" or "milk"."""
    saved_as: Callable[[str], str] = str


def _pick_day(person: Person, word: str) -> None:
    person.click("[name=name] + input")
    person.click(f'.open .flatpickr-day[aria-label="March {_DAYS[word]}, 2040"]')


def _type_into_tinymce(person: Person, word: str) -> None:
    eventually(lambda: person.window.ask("return tinymce.activeEditor?.initialized"), "TinyMCE is ready")
    person.fill(word, "iframe")


def _fill_new_row(person: Person, word: str) -> None:
    person.click("#add")
    person.fill(word)


WIDGETS = {
    "flatpickr": Widget(
        """<link rel="stylesheet" href="/static-npm/flatpickr/dist/flatpickr.css"><input name="name">
        <script>
            flatpickr("[name=name]", { altInput: true, animate: false, minDate: "2040-03-01", maxDate: "2040-03-31" });
        </script>""",
        _pick_day,
        lambda word: f"2040-03-{_DAYS[word]}",
    ),
    "quill": Widget(
        """<input type="hidden" name="name"><div id="editor"></div>
        <script>{
            const quill = new Quill("#editor");
            f.addEventListener("submit", () => (f.elements.name.value = quill.getText().trim()));
        }</script>""",
        lambda person, word: person.fill(word, ".ql-editor"),
    ),
    "tinymce": Widget(
        """<textarea name="name" autocomplete="on"></textarea>
        <script>tinymce.init({ selector: "textarea", license_key: "gpl", menubar: false, toolbar: false })</script>""",
        _type_into_tinymce,
        "<p>{}</p>".format,
    ),
    # Django's admin marks the counter of a formset in this way.
    "formset": Widget(
        """<input type="hidden" name="TOTAL_FORMS" value="0" autocomplete="off"><span id="rows"></span>
        <button type="button" id="add" onclick="rows.innerHTML = '<input name=name>'; f.TOTAL_FORMS.value = 1">
            Add a row
        </button>""",
        _fill_new_row,
    ),
}
"""By the name of the library, which a test passes as its ``library``."""
