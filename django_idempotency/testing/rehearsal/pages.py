"""Find the forms on a page that post to a protected view without a key. A test's own POST would not show that."""

from html.parser import HTMLParser
from urllib.parse import unquote, urljoin, urlsplit

from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.urls import Resolver404, resolve

from ...core.scope import endpoint_name
from ...keys import FORM_FIELD, from_form
from ...urls.discovery.endpoints import Endpoint, find_endpoints
from .findings import Finding, Result, add_finding
from .handlers import inspect_match


class _Forms(HTMLParser):
    """Collects the addresses to which each form posts, and the forms that have a key."""

    def __init__(self) -> None:
        super().__init__()
        self.addresses: list[tuple[object, str]] = []
        self.with_key: set[object] = set()
        self._open_form: object = None

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = {name.removeprefix("data-"): value or "" for name, value in attrs}
        address = given.get("hx-post", given.get("formaction"))
        if tag == "form":
            self._open_form = given.get("id") or self.getpos()
            if address is None and given.get("method", "").lower() == "post":
                address = given.get("action", "")
        form = given.get("form", self._open_form)
        if form is not None and address is not None:
            self.addresses.append((form, address))
        if any(FORM_FIELD in value for value in given.values()):  # Also as in hx-include or hx-vals.
            self.with_key.add(form)

    def handle_endtag(self, tag: str) -> None:
        if tag == "form":
            self._open_form = None


def note_forms_without_key(response: HttpResponseBase) -> None:
    if not isinstance(response, HttpResponse) or "html" not in response.get("Content-Type", ""):
        return
    if getattr(getattr(response, "accepted_renderer", None), "format", None) == "api":
        return  # The forms of the browsable API are not the project's.
    request: HttpRequest = vars(response).get("wsgi_request") or vars(response)["asgi_request"]
    page = request.resolver_match.view_name if request.resolver_match else request.path
    forms = _Forms()
    forms.feed(response.content.decode(response.charset, "replace"))
    for address in {address for form, address in forms.addresses if form not in forms.with_key}:
        for endpoint in _find_endpoints_at(address, request):
            if endpoint.method == "POST" and endpoint.policy and endpoint.policy.key in (from_form, None):
                detail = f"a form on the page {page} has no {{% idempotency_key %}}"
                if endpoint.policy.key is None:
                    detail += "; unless a script sends the header, add that tag, and key=from_form"
                add_finding(Finding(endpoint_name(endpoint.view, None, "POST"), Result.WARNED, detail))


def _find_endpoints_at(address: str, request: HttpRequest) -> list[Endpoint]:
    try:
        target = urlsplit(urljoin(request.path, address))
        match = resolve(unquote(target.path), getattr(request, "urlconf", None))
    except Resolver404, ValueError:
        return []
    is_own_site = target.netloc in ("", request.headers.get("Host", "testserver"))
    return find_endpoints([inspect_match(match)]) if is_own_site else []
