"""Read the HTML that answers a form: find its new keys, and empty the fields that repeat a secret.

Patterns find the few tags that matter, because ``html.parser`` would take longer than most views, and cannot edit.
"""

import json
import re
from collections.abc import Collection
from copy import copy
from html import unescape
from urllib.parse import parse_qsl, quote, unquote, urljoin, urlsplit

from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.utils.encoding import force_str

from ...core.fingerprint import FORM
from ...core.secret_names import is_secret
from ...internals.django.requests import kept_body, parsed_form
from ...keys import FORM_FIELD

# The rest of a tag after its name. A value in quotes may contain ">", as in x-show="count > 0".
_REST = rb"""(?:=\s*"[^"]*"|=\s*'[^']*'|[^>])*+>"""
_ATTRIBUTE = re.compile(rb"""\s*([^\s=/<>]+)(?:\s*=\s*(?:"([^"]*)"|'([^']*)'|([^\s>]*)))?""")

_TAG = re.compile(rb"<\w%b" % _REST)
_FORM = re.compile(rb"(<form\b%b).*?(?:</form|\Z)" % _REST, re.IGNORECASE | re.DOTALL)
_INPUT = re.compile(rb"<input\s%b" % _REST, re.IGNORECASE)
_FIELD = re.compile(rb"(<input\s%b)|(<textarea\s%b).*?(?=</textarea|\Z)" % (_REST, _REST), re.IGNORECASE | re.DOTALL)

_ADDRESS = re.compile(r"(form)?action|(data-)?hx-(post|put|patch)")  # The data-action of Stimulus is no address.

_NOT_TYPED = frozenset({"hidden", "checkbox", "radio", "submit", "button", "image", "reset"})
"""The customer could not type these again, nor a read-only field. A preview hands the card to the order in such."""


def has_key_field(html: bytes) -> bool:
    return bool(_list_keys(html))


def find_own_keys(html: bytes, path: str) -> list[str]:
    """Return the keys of the page that may be posted to ``path``, which includes each key outside a form.

    The keys of other forms do not count, or saving one row of a list would block the correction of another.
    """
    without_other_forms = _FORM.sub(lambda form: form[0] if _may_post_to(path, form) else b"", html)
    return _list_keys(without_other_forms)


def _list_keys(html: bytes) -> list[str]:
    inputs = (_read_attributes(tag) for tag in _INPUT.findall(html) if FORM_FIELD.encode() in tag)
    return [each.get("value", "") for each in inputs if each.get("name") == FORM_FIELD]


def _may_post_to(path: str, form: re.Match[bytes]) -> bool:
    if not _list_addresses(form[1]):
        return True  # A form without an address posts to that of its page.
    addresses = [address for tag in _TAG.findall(form[0]) for address in _list_addresses(tag)]  # Buttons have them too.
    try:
        targets = [urlsplit(urljoin(quote(path), address)) for address in addresses]
    except ValueError:
        return True
    return any(unquote(target.path) == path or target.scheme == "javascript" for target in targets)


def _list_addresses(tag: bytes) -> list[str]:
    return [value for name, value in _read_attributes(tag).items() if _ADDRESS.fullmatch(name)]


def empty_secrets(request: HttpRequest, response: HttpResponseBase) -> HttpResponseBase:
    """Return the page, or a copy of it whose fields do not repeat the secrets that the request has sent.

    Fields are chosen by name. A search for the values would also change a price that happens to equal a PIN.
    """
    sent = _list_sent_names(request)
    if not (sent and isinstance(response, HttpResponse)):
        return response
    marked = getattr(request, "sensitive_post_parameters", ())
    marked = sent if marked == "__ALL__" else marked

    def empty(field: re.Match[bytes]) -> bytes:
        tag = field[1] or field[2]  # That of a textarea leaves out its text.
        if not _repeats_secret(_read_attributes(tag, response.charset), sent, marked):
            return field[0]
        return _ATTRIBUTE.sub(lambda attribute: b"" if attribute[1].lower() == b"value" else attribute[0], tag)

    content = _FIELD.sub(empty, response.content)
    if content == response.content:
        return response
    emptied = copy(response)
    emptied.content = content
    return emptied


def _list_sent_names(request: HttpRequest) -> set[str]:
    """Return the names of the fields that have a value, as far as something has read them."""
    if form := parsed_form(request):
        return {name for name, values in form.lists() if any(values)}
    body = force_str(kept_body(request) or "", errors="replace")
    if request.content_type == FORM:  # Django parses no PATCH, so the view has.
        return {name for name, _ in parse_qsl(body)}
    try:
        fields = json.loads(body)  # An extension of htmx sends a form as JSON.
    except ValueError, RecursionError:
        return set()
    return {name for name, value in fields.items() if value} if isinstance(fields, dict) else set()


def _repeats_secret(field: dict[str, str], sent: Collection[str], marked: Collection[str]) -> bool:
    name, kind = field.get("name", ""), field.get("type", "").lower()
    if name not in sent or kind in _NOT_TYPED or "readonly" in field:
        return False
    parts = name.split("-")  # A form's prefix, and the number of a formset's row, come before the field's own name.
    is_named_like_secret = any(is_secret("-".join(parts[start:])) for start in range(len(parts)))
    return name in marked or kind == "password" or is_named_like_secret


def _read_attributes(tag: bytes, charset: str = "utf-8") -> dict[str, str]:
    attributes = {}
    for name, *spellings in _ATTRIBUTE.findall(tag):
        value = b"".join(spellings).decode(charset, "replace")
        attributes[name.decode(charset, "replace").lower()] = unescape(value)
    return attributes
