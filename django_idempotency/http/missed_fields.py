"""Warn of a path in ``FingerprintRules(include=...)`` that misses its field, because a parser renames or moves it."""

import json
import re
from collections.abc import Iterator

from ..core.fingerprint import Body, FormBody, JsonBody, MultipartBody
from ..notices import warn_once
from .plan import Plan

_LARGEST_JSON = 16 * 1024
"""A larger body is not parsed once more for a warning."""

_ENVELOPES = ("", "data.", "data.attributes.")
"""Where a parser may find a field. The last is that of JSON:API."""


def warn_if_field_is_missed(plan: Plan, body: Body) -> None:
    rules = plan.policy.fingerprint
    sent = set(_read_paths(body))
    left_out = {_simplify(path) for path in sent if not rules.counts(path)}
    for path in set(rules.include) - sent:
        if any(prefix + _simplify(path) in left_out for prefix in _ENVELOPES):
            warn_once(
                plan.endpoint,
                "%s does not compare %r, because clients send that field under another path, as in camel case. A "
                "request with another value gets the first response. In include, write the path as clients send it.",
                plan.endpoint,
                path,
            )


def _simplify(path: str) -> str:
    return re.sub(r"[-_]", "", path).lower()


def _read_paths(body: Body) -> Iterator[str]:
    if isinstance(body, FormBody | MultipartBody):
        yield from (name for name, _ in body.fields)
    elif isinstance(body, JsonBody) and len(body.raw) <= _LARGEST_JSON:
        try:
            pending = [("", json.loads(body.raw))]
        except ValueError, RecursionError:
            return
        while pending:
            prefix, value = pending.pop()
            if isinstance(value, list):
                pending.extend((prefix, element) for element in value)
            elif isinstance(value, dict):
                for name, member in value.items():
                    yield prefix + name
                    pending.append((f"{prefix}{name}.", member))
