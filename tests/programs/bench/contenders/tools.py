"""Tools that watch or change each statement of a project. Each is a middleware here."""

from django.db import connection

MIDDLEWARE = {
    "opentelemetry": f"{__name__}.trace",
    "query-log": f"{__name__}.log_queries",
    "wrapper": f"{__name__}.comment_queries",
    "pghistory": "pghistory.middleware.HistoryMiddleware",
}


def trace(get_response):
    """Instrument psycopg with OpenTelemetry. The spans stay in memory."""
    from opentelemetry.instrumentation.psycopg import PsycopgInstrumentor
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    PsycopgInstrumentor().instrument(tracer_provider=provider)

    def middleware(request):
        response = get_response(request)
        if not exporter.get_finished_spans():
            raise RuntimeError("OpenTelemetry has seen no statement.")
        exporter.clear()
        return response

    return middleware


def log_queries(get_response):
    """Fill ``connection.queries``, as ``DEBUG`` does."""
    connection.force_debug_cursor = True
    return get_response


def comment_queries(get_response):
    """Add a comment to each statement, as sqlcommenter does."""

    def add_comment(execute, sql, params, many, context):
        return execute(f"{sql} /*framework='django'*/", params, many, context)

    def middleware(request):
        with connection.execute_wrapper(add_comment):
            return get_response(request)

    return middleware
