"""The form of the guide that stays on the page. ``HTMX_FOLDER`` has the package of htmx."""

import os
from uuid import uuid4

from django import forms
from django.contrib.auth.models import Group
from django.http import HttpResponse
from django.template import engines
from django.urls import path
from django.views.static import serve

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from tests.support.repository.recipes import find_recipe

from . import form_urls

HEAD = """<!doctype html><title>An order</title><script src="/htmx/htmx.js"></script>"""
FORMS_JS = """<script src="/static/django_idempotency/forms.js"></script>"""
SENDING = ' hx-post="{{ request.path }}" hx-target="#result"'
DIALOG = """<div id="dialog" hx-get="{{ request.get_full_path }}" hx-trigger="load"></div>
<script>
for (const name of ["htmx:afterSettle", "htmx:after:settle"]) { // in htmx 2 and 4
  document.addEventListener(name, () => (window.isSettled = true));
}
</script>"""


class OrderForm(forms.Form):
    name = forms.RegexField("^[a-z]+$")


def show_form(request):
    form = OrderForm()
    if "validates" in request.GET:
        attributes = {"hx-post": request.path, "hx-trigger": "input", "hx-target": "#result"}
        if "precognition" in request.GET:
            # As a client of that protocol does, it sends what the button would send, and one header more.
            attributes = {"oninput": "validate(this.form)"}
        form.fields["name"].widget.attrs |= attributes
    script = """<script>
    async function validate(form) {
      const body = new URLSearchParams(new FormData(form));
      const headers = { Precognition: "true", ...(htmx.version[0] === "2" ? {} : { "HX-Source": "form" }) };
      result.textContent = await (await fetch(location.pathname, { method: "POST", body, headers })).text();
    }
    </script>"""
    page = find_recipe("forms.md", "hx-post", language="html")
    if kind := request.GET.get("button"):  # Only the button has the attributes of htmx.
        page = page.replace(SENDING, "").replace("<button", f'<button type="{kind}"{SENDING}')
    if "checks" in request.GET:
        page = page.replace("</form>", '<button type="button" id="check" hx-post="/favicon.ico">Check</button></form>')
    if "HX-Request" not in request.headers:
        page = HEAD + script + FORMS_JS + (DIALOG if "dialog" in request.GET else page)
    return HttpResponse(engines["django"].from_string(page).render({"form": form, "request": request}, request))


@idempotent_view(key=from_form)
def order(request):
    if request.method != "POST":
        return show_form(request)
    name, headers = request.POST["name"], request.headers
    if not OrderForm(request.POST).is_valid():
        return HttpResponse(f"{name} is wrong")
    if "Precognition" in headers or "id_name" in headers.get("HX-Source", headers.get("HX-Trigger", "")):
        return HttpResponse(f"{name} is valid")
    Group.objects.create(name=f"{name} {uuid4()}")
    return HttpResponse(f"{name} is ordered")


urlpatterns = [
    path("order/", order),
    path("htmx/<path:path>", serve, {"document_root": f"{os.environ.get('HTMX_FOLDER')}/dist"}),
    *form_urls.urlpatterns,
]
