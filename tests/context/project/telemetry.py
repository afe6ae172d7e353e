"""Write log records and spans to files that all processes share."""

import json
import logging
import os
from contextvars import ContextVar
from pathlib import Path

from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from structlog.contextvars import get_contextvars

user = ContextVar("user", default="anonymous")


def write(name, **values):
    with (Path(os.environ["VTRR_TEST_FOLDER"]) / name).open("a") as file:
        file.write(json.dumps(values) + "\n")


class LogFile(logging.Handler):
    def emit(self, record):
        write(
            "logs",
            message=record.getMessage(),
            tenant=record.partition_key,
            request_id=get_contextvars().get("request_id"),
            user=user.get(),
            trace=trace.get_current_span().get_span_context().trace_id,
        )


class SpanFile(SpanProcessor):
    def on_end(self, span):
        write(
            "spans",
            kind=span.kind.name,
            trace=span.context.trace_id,
            id=span.context.span_id,
            parent=span.parent and span.parent.span_id,
            status=span.status.status_code.name,
            attributes=dict(span.attributes),
        )


provider = TracerProvider()
provider.add_span_processor(SpanFile())
trace.set_tracer_provider(provider)
