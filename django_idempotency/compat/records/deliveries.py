"""Find the records that the recipes for webhooks of format 2 have made."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from django.db.models.functions import Now

from ...claims.claiming import KeyedRequest, database_for
from ...core.canonical import canonical_json, parse_exactly
from ...core.fingerprint import SCHEME_OF_FORMAT_1, Content, FingerprintRules, JsonBody, fingerprint
from ...core.keys import record_id
from ...core.policy import ResolvedPolicy
from ...core.scope import build_scope, endpoint_of
from ...models import IdempotencyKey
from .fingerprints import fingerprint_of_format_1


def contents_of_recipes(content: Content) -> Iterator[Content]:
    """Yield what the recipes compared of a delivery: all of it or, for Stripe, the id."""
    yield content
    yield from content.as_unparsed()
    if isinstance(body := content.body, JsonBody):
        with suppress(ValueError):
            only_id = canonical_json(FingerprintRules(include=["id"]).prune(parse_exactly(body.raw)))
            yield replace(content, body=JsonBody(only_id, body.media_type))


def find_scope(request: KeyedRequest, provider: str | None, policy: ResolvedPolicy) -> str:
    """Return the scope that all hooks of a provider shared, if it has this very delivery. Otherwise its own."""
    shared = build_scope(provider, endpoint_of(request.scope))
    records = IdempotencyKey.objects.using(database_for(policy, shared)).filter(pk=record_id(shared, request.key))
    for recorded, scheme in records.exclude(expires_at__lte=Now()).values_list("fingerprint", "fingerprint_scheme"):
        for content in request.equivalents():
            if scheme == SCHEME_OF_FORMAT_1:
                own = fingerprint_of_format_1(request.origin, content, policy.fingerprint)
            else:
                own = fingerprint(content, policy.fingerprint)
            if own == bytes(recorded):
                return shared
    return request.scope
