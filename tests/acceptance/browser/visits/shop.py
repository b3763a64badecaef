"""The pages of a visit, which its test puts together, and what their views have saved."""

import time
from collections.abc import Callable
from pathlib import Path
from uuid import uuid4

from django.contrib.auth.models import Group
from django.http import HttpResponse
from django.shortcuts import redirect
from django.template import engines
from django.template.response import TemplateResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.static import serve

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form

PACKAGES = (
    "htmx2@npm:htmx.org@2.0.11",
    "htmx4@npm:htmx.org@4.0.2",
    "@hotwired/turbo@8.0.23",
    "dropzone@6.3.5",
    "jquery@4.1.0",
    "axios@1.23.0",
    "flatpickr@4.6.13",
    "quill@2.0.3",
    "tinymce@8.12.0",
)
LIBRARIES = {
    "htmx2": "htmx2/dist/htmx.js",
    "htmx4": "htmx4/dist/htmx.js",
    "turbo": "@hotwired/turbo/dist/turbo.es2017-umd.js",
    "dropzone": "dropzone/dist/dropzone-min.js",
    "jquery": "jquery/dist/jquery.js",
    "axios": "axios/dist/axios.js",
    "flatpickr": "flatpickr/dist/flatpickr.js",
    "quill": "quill/dist/quill.js",
    "tinymce": "tinymce/tinymce.min.js",
}
HTMX = ("htmx2", "htmx4")

SENDERS = {
    "fetch": "fetch('', { method: 'POST', body: new FormData(f) })",
    "Request": "fetch(new Request('', { method: 'POST', body: new FormData(f) }))",
    "jquery": "$.post('', $(f).serialize())",
}
"""How a page's own script sends its form. Tests choose one as their ``library``."""

HIDDEN = "{% csrf_token %}{% idempotency_key %}"
EMPTY = HIDDEN + '<input name="name">'
FILLED = HIDDEN + '<input name="name" value="tea">'
BUTTON = '<button id="go">Order</button>'
OTHER_SAVE = '<button id="other" name="another">Save and add another</button>'
RESULT = '<div id="result"></div>'
STAYS = 'hx-post="{{ request.path }}" hx-target="#result"'
REPLACED = 'hx-post="{{ request.path }}" hx-swap="outerHTML"'
NEW_TOKEN_WITH_EACH_CLICK = """
    <input type="hidden" name="token" form="f">
    <script>f.addEventListener("submit", () => (f.token.value = Math.random()), true)</script>
"""


def form(inner: str = EMPTY + BUTTON, attributes: str = "") -> str:
    return f'<form id="f" method="post" {attributes}>{inner}</form>'


def on_submit(code: str) -> str:
    """Return a script that handles the form's submit event in the place of the browser."""
    return f"<script>f.addEventListener('submit', async (event) => {{ event.preventDefault(); {code} }})</script>"


def rows(attributes: str = "") -> str:
    """Return a form for each of a, b and c. They differ only in a hidden field."""
    fields = '<input type="hidden" name="name" value="{0}"><button id="{0}">Add</button>'
    return "".join(f'<form method="post" {attributes}>{HIDDEN}{fields.format(name)}</form>' for name in "abc")


def choices(*names: str) -> str:
    return "".join(f'<button id="{name}" name="name" value="{name}">{name}</button>' for name in names)


def render(request, html: str, **context) -> HttpResponse:
    template = engines["django"].from_string("{% load idempotency static %}" + html)
    return TemplateResponse(request, template, context)


def make_unique(name: str) -> str:
    """Groups stand in for orders, and two orders may be equal."""
    return f"{name} {uuid4()}"


def save(request, name: str | None = None) -> HttpResponse:
    Group.objects.create(name=make_unique(name or request.POST["name"]))
    return HttpResponse("Saved")


def save_and_show(html: str):
    """Return a view that answers with this fragment."""

    def post(request):
        save(request)
        return render(request, html)

    return post


def list_saved() -> list[str]:
    return sorted(group.name.rpartition(" ")[0] for group in Group.objects.all())


class Shop:
    """URL patterns for ROOT_URLCONF. The methods that add a view return its address."""

    def __init__(self, node_modules: Path) -> None:
        self.library: str | None = None
        """All pages load it, if it is among the LIBRARIES."""
        self.head = ""
        """It comes before forms.js."""
        self.script_errors: list[bytes] = []
        self.urlpatterns = [
            path("static-probe/<path:path>", serve, {"document_root": Path(__file__).parent}),
            path("static-npm/<path:path>", serve, {"document_root": node_modules}),
            path("aside/errors/", csrf_exempt(self._note_error)),
            path("favicon.ico", lambda request: HttpResponse(status=204)),
        ]

    def _note_error(self, request):
        self.script_errors.append(request.body)
        return HttpResponse()

    def add(self, view, prefix: str = "page") -> str:
        route = f"{prefix}{len(self.urlpatterns)}/"
        self.urlpatterns.append(path(route, view))
        return f"/{route}"

    def show(self, request, body: str, **context) -> HttpResponse:
        library = f'<script src="/static-npm/{LIBRARIES[self.library]}"></script>' if self.library in LIBRARIES else ""
        head = f'<script src="/static-probe/probe.js"></script>{self.head}{library}'
        head += '<script src="/static/django_idempotency/forms.js"></script>'
        return render(request, f"<!doctype html><html><head>{head}</head><body>{body}</body></html>", **context)

    def add_page(self, body: str) -> str:
        return self.add(lambda request: self.show(request, body))

    def add_form(self, body: str | Callable[[], str], post=None, **policy) -> str:
        """:param post: the view for a submission. By default, it saves and redirects to a page of thanks."""
        post = post or self._make_thanking_view()

        @idempotent_view(key=from_form, scope=lambda request: "ann", endpoint=f"form{len(self.urlpatterns)}", **policy)
        def view(request):
            return post(request) if request.method == "POST" else self.show(request, body() if callable(body) else body)

        return self.add(view)

    def _make_thanking_view(self):
        thanks = self.add_page('<h1 id="thanks">Thanks</h1>')

        def thank(request):
            save(request)
            return redirect(thanks)

        return thank

    def add_staying_form(
        self, inner: str = EMPTY + BUTTON, attributes: str = "", *, beside: str = "", post=save, **policy
    ) -> str:
        """Add a form that the library sends without leaving the page."""

        def post_for_turbo(request):
            stream = '<turbo-stream action="update" target="result"><template>Saved</template></turbo-stream>'
            return HttpResponse(stream, "text/vnd.turbo-stream.html", status=post(request).status_code)

        if self.library in SENDERS:
            beside += f"<script>f.onsubmit = (event) => (event.preventDefault(), {SENDERS[self.library]})</script>"
        html = form(inner, f"{STAYS} {attributes}") + RESULT + beside
        return self.add_form(html, post_for_turbo if self.library == "turbo" else post, **policy)

    def link_away(self) -> str:
        return f'<a href="{self.add_page("<h1>Basket</h1>")}">Basket</a>'

    def validated_fields(self, attributes: str = "") -> str:
        """Return the fields of a form whose name htmx sends to another, slow address when it has changed."""

        def validate(request):
            time.sleep(0.3)
            return HttpResponse("valid")

        address = self.add(validate, "aside")
        return f'{HIDDEN}<input name="name" hx-post="{address}" hx-target="#result" {attributes}>'
