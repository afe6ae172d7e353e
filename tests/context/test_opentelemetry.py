"""Producer and consumer spans."""

import pytest
from celery import Celery
from celery.exceptions import Ignore
from django.test import override_settings
from opentelemetry import baggage, context, trace
from opentelemetry.trace import SpanKind

from vtrr_django import Discard, Snooze, ValidationError
from vtrr_django.contrib.opentelemetry import OpenTelemetryPropagator
from vtrr_django.testing import isolate_queues, run_jobs

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def traced(carrying, provider):
    def make(link=False, **config):
        return carrying(OpenTelemetryPropagator(link=link, tracer_provider=provider), **config)

    with isolate_queues():
        yield make


@pytest.fixture
def spans(exporter):
    return lambda kind: [span for span in exporter.get_finished_spans() if span.kind is kind]


def test_a_trace_continues_through_jobs(traced, provider, spans):
    queue, tracer = traced(), provider.get_tracer("shop")
    child = queue.task(name="child")(lambda self: tracer.start_span("inside").end())
    parent = queue.task(name="parent")(lambda self: child.queue("a", [{}, {}]))
    with tracer.start_as_current_span("request", kind=SpanKind.SERVER):
        job_id = parent.enqueue(partition_key="a")
    with tracer.start_as_current_span("worker", kind=SpanKind.CLIENT):
        run_jobs(queue)

    by_id = {span.context.span_id: span for kind in SpanKind for span in spans(kind)}
    for span in spans(SpanKind.INTERNAL):
        names = []
        while span.parent:
            names.append((span := by_id[span.parent.span_id]).name)
        assert names == ["process child", "send child", "process parent", "send parent", "request"]
    assert len(spans(SpanKind.INTERNAL)) == 2
    assert spans(SpanKind.PRODUCER)[1].attributes["messaging.batch.message_count"] == 2
    assert spans(SpanKind.CONSUMER)[0].attributes == {
        "messaging.system": "vtrr",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": queue.name,
        "messaging.message.id": job_id,
        "vtrr.partition_key": "a",
        "vtrr.retries": 0,
    }


def test_a_job_without_context_starts_its_own_trace(traced, provider, spans, settings):
    queue = traced()
    with override_settings(VTRR=settings.VTRR | {"CONTEXT": []}):
        queue.task(lambda self: None).enqueue(partition_key="a")
    with provider.get_tracer("shop").start_as_current_span("worker"):
        run_jobs(queue)
    [span] = spans(SpanKind.CONSUMER)
    assert span.parent is None


def test_link(traced, spans):
    queue = traced(link=True)
    queue.task(lambda self: None).enqueue(partition_key="a")
    run_jobs(queue)
    [send], [process] = spans(SpanKind.PRODUCER), spans(SpanKind.CONSUMER)
    assert process.parent is None
    assert [link.context.span_id for link in process.links] == [send.context.span_id]


@pytest.mark.parametrize("mode", ["parent", "link", "no SDK"])
def test_baggage(traced, carrying, mode):
    queue = carrying(OpenTelemetryPropagator) if mode == "no SDK" else traced(link=mode == "link")
    seen = []
    task = queue.task(lambda self: seen.append(dict(baggage.get_all())))
    token = context.attach(baggage.set_baggage("plan", "gold, é"))
    task.enqueue(partition_key="a")
    context.detach(token)
    task.enqueue(partition_key="a")
    run_jobs(queue)
    assert seen == [{"plan": "gold, é"}, {}]


def test_without_an_sdk_nothing_is_stored(carrying):
    assert isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)
    queue = carrying(OpenTelemetryPropagator)
    queue.task(lambda self: None).enqueue(partition_key="a")
    assert queue.lease(1)[0].options is None


def test_a_failed_enqueue_is_an_error(traced, spans):
    with pytest.raises(ValidationError):
        traced().task(lambda self: None).enqueue(partition_key="a", weight=0)
    [span] = spans(SpanKind.PRODUCER)
    assert not span.status.is_ok
    assert span.attributes["error.type"] == "vtrr_django.exceptions.ValidationError"


def end(self, how):
    match how:
        case "retry":
            self.retry(countdown=60)
        case "retry with exc":
            self.retry(exc=KeyError(), countdown=60)
        case "retry in except":
            try:
                raise KeyError
            except KeyError:
                self.retry(countdown=60)
    raise {"fail": KeyError(), "snooze": Snooze(60), "discard": Discard(), "ignore": Ignore()}[how]


@pytest.mark.parametrize("config", [{}, {"CELERY_QUEUE": "jobs"}], ids=["worker", "celery"])
def test_span_status(traced, spans, config):
    expected = {
        "fail": "KeyError",
        "discard": "Discard",
        "retry with exc": "KeyError",
        "retry in except": "KeyError",
        "retry": None,
        "snooze": None,
        "ignore": None,
        "expire": "JobExpired",
    }
    with Celery(broker="memory://"):
        queue = traced(**config)
        task = queue.task(end)
        for how in expected:
            task.using(partition_key="a", expires=0.001 if how == "expire" else None).enqueue(how)
        run_jobs(queue)
    errors = [span.status.description for span in spans(SpanKind.CONSUMER)]
    assert dict(zip(expected, [e and e.split(":")[0] for e in errors], strict=True)) == expected
    types = [span.attributes.get("error.type") for span in spans(SpanKind.CONSUMER)]
    assert [name and name.removeprefix("vtrr_django.exceptions.") for name in types] == [
        *expected.values()
    ]
