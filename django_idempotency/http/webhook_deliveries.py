"""Read a webhook delivery. Its key alone identifies the event, so the payload is not compared."""

from dataclasses import replace

from django.http import HttpRequest, HttpResponse

from ..claims.claim_or_replay import database_for
from ..claims.keyed_request import KeyedRequest
from ..core.errors import ResponseNotStored
from ..core.keys_and_ids import record_id
from ..core.policy import ResolvedPolicy
from ..core.scope import build_scope, endpoint_of
from ..core.states import RecordedResponse
from ..models import IdempotencyKey
from ..storage.dialects import Now
from ..webhooks import WebhookScope
from .bodies.streams import call_and_rewind
from .responses import replay
lazy from ..formats.deliveries import contents_of_recipes, is_same_delivery


def as_delivery(keyed: KeyedRequest, request: HttpRequest, policy: ResolvedPolicy) -> KeyedRequest:
    """Return the request without its payload, in the scope that has its record."""
    whole = keyed.content
    keyed = replace(keyed, content=whole.without_payload(), equivalents=lambda: contents_of_recipes(whole))
    if not (isinstance(policy.scope, WebhookScope) and policy.scope.hook):
        return keyed
    # A hook is one of several webhooks that a project has at one provider. Each has a scope of its own, but records up
    # to storage format 2 are in one scope for the whole provider. If this delivery has its record there, use that.
    provider = call_and_rewind(request, keyed.origin, policy.scope.read_provider, keyed.origin)
    shared = build_scope(provider, endpoint_of(keyed.scope))
    if shared == keyed.scope:
        return keyed
    records = IdempotencyKey.objects.using(database_for(policy, shared)).filter(pk=record_id(shared, keyed.key))
    for recorded, scheme in records.exclude(expires_at__lte=Now()).values_list("fingerprint", "fingerprint_scheme"):
        if is_same_delivery(keyed, bytes(recorded), scheme, policy.fingerprint):
            return replace(keyed, scope=shared)
    return keyed


def replay_delivery(recorded: RecordedResponse, policy: ResolvedPolicy, request: HttpRequest) -> HttpResponse:
    """If the body was not recorded, send an empty one. After the usual 410, a provider would retry or stop sending."""
    try:
        return replay(recorded, policy, request)
    except ResponseNotStored:
        return replay(RecordedResponse(recorded.status, (), b""), replace(policy, body_codec=None), request)
