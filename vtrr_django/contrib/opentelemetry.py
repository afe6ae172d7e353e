"""Continue a trace in its jobs. This needs the ``opentelemetry`` extra."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from opentelemetry import context, propagate, trace

from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.context.propagation import Propagator
from vtrr_django.execution.error_text import error_class


class OpenTelemetryPropagator(Propagator):
    """Creates a producer span for each enqueue, and a consumer span for each attempt of a job.

    Args:
        link: Whether each attempt starts a new trace, with a link to the producer span.
        tracer_provider: Defaults to the global one.
    """

    name = "opentelemetry"

    def __init__(
        self, *, link: bool = False, tracer_provider: trace.TracerProvider | None = None
    ) -> None:
        self._link = link
        self._tracer = trace.get_tracer("vtrr_django", tracer_provider=tracer_provider)

    @contextmanager
    def enqueuing(self, queue: str, task: str, count: int) -> Iterator[dict[str, str] | None]:
        """Record a producer span, and yield its headers."""
        attributes = _attributes("send", queue)
        if count > 1:
            attributes["messaging.batch.message_count"] = count
        # The span is not made current, because a remote enqueue can end in another context.
        with (
            self._tracer.start_span(
                f"send {task or queue}", kind=trace.SpanKind.PRODUCER, attributes=attributes
            ) as span,
            _error_type(span),
        ):
            headers: dict[str, str] = {}
            propagate.inject(headers, trace.set_span_in_context(span))
            yield headers or None

    @contextmanager
    def restore(self, value: Any) -> Iterator[None]:
        """Record a consumer span. It never continues the trace of a worker or a Celery trigger."""
        if (job := current_job()) is None:
            raise RuntimeError("A consumer span can only be started in a job.")
        parent, links = propagate.extract(value or {}, context.Context()), []
        if self._link and (producer := trace.get_current_span(parent).get_span_context()).is_valid:
            parent = trace.set_span_in_context(trace.INVALID_SPAN, parent)
            links.append(trace.Link(producer))
        attributes = _attributes("process", job.queue) | {
            "messaging.message.id": job.id,
            "vtrr.partition_key": job.partition_key,
            "vtrr.retries": job.delivery_count,
        }
        token = context.attach(parent)  # This also restores the baggage.
        try:
            with (
                self._tracer.start_as_current_span(
                    f"process {job.task_name}",
                    kind=trace.SpanKind.CONSUMER,
                    attributes=attributes,
                    links=links,
                ) as span,
                _error_type(span),
            ):
                yield
        finally:
            context.detach(token)


@contextmanager
def _error_type(span: trace.Span) -> Iterator[None]:
    """Name the exception that fails a span, as the SDK does in the span's event."""
    try:
        yield
    except Exception as error:
        span.set_attribute("error.type", error_class(error).removeprefix("builtins."))
        raise


def _attributes(operation: str, queue: str) -> dict[str, Any]:
    return {
        "messaging.system": "vtrr",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": queue,
    }
