"""What the SDK of OpenTelemetry exports."""

import pytest
from django.http import HttpResponse
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from tests.support.payments.orders import by_order, sweep_now

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("no_operations")]


@pytest.fixture
def spans(monkeypatch):
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)  # A process can set its provider only once.
    return exporter.get_finished_spans


def in_span(name):
    return trace.get_tracer("shop").start_as_current_span(name)


def test_the_span_of_a_request_gets_outcome_endpoint_and_record_id(spans, rf, admin_user):
    @idempotent_view
    def pay(request):
        return HttpResponse("SECRET", status=201)

    for _ in range(2):
        request = rf.post("/", {"card": "SECRET"}, headers={"Idempotency-Key": "SECRET"})
        request.user = admin_user
        with in_span("POST"):
            pay(request)

    row = IdempotencyKey.objects.get()
    both = {"idempotency.endpoint": row.scope.split()[-1], "idempotency.record_id": str(row.id)}
    assert [dict(span.attributes) for span in spans()] == [
        {"idempotency.outcome": outcome, **both} for outcome in ("new", "replayed")
    ]
    assert not any("SECRET" in span.to_json() for span in spans())


def test_each_step_that_runs_has_a_span_without_keys_values_or_texts_of_errors(spans):
    sent = []

    async def charge(key):
        with in_span("bank"):
            sent.append(key)
        if len(sent) == 1:
            raise TimeoutError("SECRET")
        return "SECRET"

    @by_order
    def pay(op, order):
        op.phase("reserve", lambda: order)
        op.call("charge", charge)
        return op.finish(lambda: order)

    with in_span("task"), pytest.raises(OutcomeUnknown):
        pay("SECRET")
    sweep_now()

    names = [span.name.split()[-1] for span in spans()]
    assert names == ["reserve", "bank", "charge", "task", "bank", "charge", "finish"]
    _, bank, failed, task, *_ = spans()
    assert (bank.parent, failed.parent) == (failed.context, task.context)
    assert [span for span in spans() if not span.status.is_ok] == [failed]
    assert [event.attributes["idempotency.outcome"] for event in task.events] == ["new", "held"]
    assert not any(secret in span.to_json() for span in spans() for secret in ("SECRET", *sent))


def test_the_span_of_a_failed_phase_has_the_class_of_the_error_and_not_its_text(spans):
    with pytest.raises(ValueError, match="SECRET"):
        by_order(lambda op, order: op.phase("reserve", lambda: int(order)))("SECRET")
    (span,) = spans()
    assert span.attributes["error.type"] == "ValueError"
    assert "SECRET" not in span.to_json()
