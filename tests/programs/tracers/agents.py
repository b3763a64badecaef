"""Start a real tracer in this process. It keeps its spans in memory, or sends them to a stand-in on loopback.

Each function returns a decorator that records a span named ``by-hand``, and a context manager that collects the spans
within it.
"""

import os
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple


class Span(NamedTuple):
    name: str
    sql: str
    seconds: float


class StandIn(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"{}")

    do_GET = do_PUT = do_POST  # noqa: N815

    def log_message(self, *args):
        pass


def start_stand_in():
    server = ThreadingHTTPServer(("127.0.0.1", 0), StandIn)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_port}"


def start_ddtrace():
    address = start_stand_in()
    os.environ.update(DD_TRACE_AGENT_URL=f"http://{address}", DD_DOGSTATSD_URL=f"udp://{address}")
    for feature in (
        "AGENTLESS",
        "CRASHTRACKING",
        "FEATURE_FLAGS",
        "INSTRUMENTATION_TELEMETRY",
        "REMOTE_CONFIGURATION",
        "RUNTIME_METRICS",
        "SYMBOL_DATABASE_UPLOAD",
        "TRACE_HEALTH_METRICS",
        "TRACE_STATS_COMPUTATION",
    ):
        os.environ[f"DD_{feature}_ENABLED"] = "false"
    import ddtrace.auto  # noqa: F401
    from ddtrace.trace import TraceFilter, tracer

    spans = []

    class Collector(TraceFilter):
        def process_trace(self, trace):
            spans.extend(Span(span.name, span.resource, span.duration) for span in trace)

    @contextmanager
    def collect():
        spans.clear()
        yield spans

    tracer.configure(trace_processors=[Collector()])
    return tracer.wrap("by-hand"), collect


def start_sentry():
    import sentry_sdk
    from sentry_sdk.integrations.django import DjangoIntegration

    spans = []

    class Collector(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            for item in envelope.items:
                if item.type == "span":
                    spans.extend(
                        Span(span["name"], span["name"], span["end_timestamp"] - span["start_timestamp"])
                        for span in item.payload.json["items"]
                    )

    @contextmanager
    def collect():
        sentry_sdk.flush()
        spans.clear()
        with sentry_sdk.start_span(name="request"):
            yield spans
        sentry_sdk.flush()

    sentry_sdk.init(
        dsn=f"http://key@{start_stand_in()}/1",
        transport=Collector,
        traces_sample_rate=1,
        spotlight=False,
        default_integrations=False,
        integrations=[DjangoIntegration(middleware_spans=True)],
    )
    return sentry_sdk.trace(name="by-hand"), collect


def start_opentelemetry():
    from opentelemetry.instrumentation.django import DjangoInstrumentor
    from opentelemetry.instrumentation.psycopg import PsycopgInstrumentor
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))

    @contextmanager
    def collect():
        exporter.clear()
        spans = []
        yield spans
        for span in exporter.get_finished_spans():
            spans.append(
                Span(span.name, span.attributes.get("db.statement", ""), (span.end_time - span.start_time) / 1e9)
            )

    DjangoInstrumentor().instrument(tracer_provider=provider)
    PsycopgInstrumentor().instrument(tracer_provider=provider)
    return provider.get_tracer("shop").start_as_current_span("by-hand"), collect


def start_newrelic():
    from newrelic import agent
    from newrelic.common import system_info

    system_info._nr_cached_ip_address = []  # It would find its own address by the route to a public one.
    settings = agent.global_settings()
    settings.developer_mode = True  # It answers its own reports, without a connection.
    settings.host, port = start_stand_in().split(":")
    settings.port = int(port)
    for name in [name for name in vars(settings.utilization) if name.startswith("detect_")]:
        setattr(settings.utilization, name, False)  # These would ask the metadata services of clouds.
    settings.package_reporting.enabled = False
    agent.initialize()
    application = agent.register_application(timeout=30)

    def find_spans(node):
        for child in node.children:
            yield Span(child.name, str(getattr(child, "sql", "")), child.duration)
            yield from find_spans(child)

    @contextmanager
    def collect():
        spans = []
        with agent.BackgroundTask(application, "request"):
            yield spans
            spans.extend(find_spans(agent.current_trace()))

    return agent.function_trace("by-hand"), collect


def start_elastic():
    import elasticapm

    elasticapm.utils.getfqdn = lambda: "shop"  # It would ask a name server.
    spans = []

    class Collector(elasticapm.Client):
        def queue(self, event_type, data, **_):
            if event_type == "span":
                sql = (data.get("context") or {}).get("db", {}).get("statement", "")
                spans.append(Span(data["name"], sql, data["duration"] / 1000))

    client = Collector(
        service_name="shop",
        server_url=f"http://{start_stand_in()}",
        server_version=(8, 0, 0),
        hostname="shop",
        disable_send=True,
        central_config=False,
        cloud_provider="none",
        metrics_interval="0ms",
        span_compression_enabled=False,
    )

    @contextmanager
    def collect():
        spans.clear()
        client.begin_transaction("request")
        yield spans
        client.end_transaction("request")

    elasticapm.instrument()
    return elasticapm.capture_span("by-hand"), collect


AGENTS = {
    "ddtrace": start_ddtrace,
    "elastic": start_elastic,
    "newrelic": start_newrelic,
    "opentelemetry": start_opentelemetry,
    "sentry": start_sentry,
}
