"""Find a credential in a JSON body, by the name of its field."""

from __future__ import annotations

import json
import re
from typing import Any

# Whole names, because "next_page_token" and a plain "key" are no secrets.
_SNAKE_CASE_NAMES = (
    "access_token",
    "api_key",
    "api_secret",
    "api_token",
    "auth_token",
    "bearer_token",
    "client_secret",
    "id_token",
    "jwt",
    "password",
    "private_key",
    "refresh_token",
    "secret",
    "secret_access_key",
    "secret_key",
    "session_token",
    "signing_secret",
    "token",
    "webhook_secret",
)
_NAMES = {name.replace("_", ""): name for name in _SNAKE_CASE_NAMES}

_OTHER_CREDENTIAL = re.compile(
    r"(?P<ending>secret|password)$"
    r"|(activation|auth[a-z]*|access|enrol+ment|init[a-z]*|invit[a-z]*|login|recovery|refresh|reset|setup|verification)"
    r"token$"
)
"""Tokens that let somebody in. Many others, such as those of cards, devices and pages, only name something."""

_RECOVERY_CODES = re.compile(r"((backup|recovery|scratch)code|backuptoken|recoverykey)s?$")
"""They replace a second factor. Most other codes, such as those of countries and errors, are public."""

_GROUPS_OF_DIGITS = re.compile(r"\d{3,}( \d{3,})+")
_LONG_WORD = re.compile(r"[A-Za-z0-9]{16,}")

_NAMES_OF_WEB_TOKENS = ("access", "refresh")
"""Simple JWT uses these. They are common words, so the value decides."""

_ABOUT_PAGES = {"continuation", "cursor", "next", "nextpage", "page", "pageinfo", "pagination", "paging", "previous"}
_PARTS_OF_A_PAGE = {"results", "has_more", "hasMore", "page_size", "pageSize"}

_LONGEST_NAME = 40
_SHORTEST_SECRET = 6
_SENTENCE_OR_MASK = re.compile(r"\s|\*\*\*|•|…|\.\.\.|redacted", re.IGNORECASE)
_PREFIXES_OF_SECRETS = ("-----BEGIN ", "Bearer ", "Token ")

_FOR_THE_BROWSER = re.compile(r"(pi|seti|cs)_\w+_secret_")
"""Stripe's ``client_secret`` lets a browser finish one payment, and a retry needs it."""


def find_secret_field(body: bytes) -> str | None:
    """Return the name of a field that holds a credential, or None. It is a name from this module, in snake case."""
    try:
        return _search(json.loads(body))
    except (ValueError, RecursionError):
        return None


def _search(value: object) -> str | None:
    if isinstance(value, dict):
        return _search_object(value)
    if isinstance(value, list):
        for item in value:
            found = _search(item)
            if found:
                return found
    return None


def _search_object(fields: dict[str, Any]) -> str | None:
    for spelling, value in fields.items():
        name = spelling.lower().replace("_", "").replace("-", "")
        if name in _ABOUT_PAGES:
            continue
        if name == "token" and not _PARTS_OF_A_PAGE.isdisjoint(fields):
            continue
        ending = name[-_LONGEST_NAME:]
        found = _name_credential_list(ending, value) if isinstance(value, list) else _name_credential(ending, value)
        if found:
            return found
        if name == "unusedcodes" and fields.get("type") == "recovery_codes" and value:  # as in django-allauth
            return "recovery_codes"
        if name in _NAMES_OF_WEB_TOKENS and str(value).startswith("eyJ"):  # '{"' in Base64
            return name
        found = _search(value)
        if found:
            return found
    return None


def _name_credential(name: str, value: object) -> str | None:
    if _RECOVERY_CODES.search(name):
        # One text under a plural is a state, such as "enabled".
        return "recovery_code" if not name.endswith("s") and _may_be_code(value) else None
    kind = _find_kind(name)
    return kind if kind and _may_be_secret(value) else None


def _name_credential_list(name: str, items: list[object]) -> str | None:
    if _RECOVERY_CODES.search(name):
        return "recovery_codes" if any(map(_may_be_code, items)) else None
    kind = _find_kind(name.removesuffix("s"))
    return kind if kind and any(map(_looks_random, items)) else None


def _find_kind(name: str) -> str | None:
    if name in _NAMES:
        return _NAMES[name]
    other = _OTHER_CREDENTIAL.search(name)
    if other is None:
        return None
    return other["ending"] or "token"


def _may_be_code(item: object) -> bool:
    code = item.get("code") if isinstance(item, dict) else item
    return isinstance(code, str) and (_may_be_secret(code) or bool(_GROUPS_OF_DIGITS.fullmatch(code)))


def _looks_random(item: object) -> bool:
    """A list often has only the names or ids of secrets, the words of a text, or the codes of errors."""
    return _may_be_secret(item) and not all(word.isalpha() for word in _LONG_WORD.findall(str(item)))


def _may_be_secret(value: object) -> bool:
    if not isinstance(value, str) or len(value) < _SHORTEST_SECRET:
        return False
    if _FOR_THE_BROWSER.match(value):
        return False
    return value.startswith(_PREFIXES_OF_SECRETS) or not _SENTENCE_OR_MASK.search(value)
