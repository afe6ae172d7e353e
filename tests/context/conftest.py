import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from structlog.contextvars import clear_contextvars

from vtrr_django import get_queue


@pytest.fixture
def carrying(store, settings):
    """A function that returns a new queue, with its arguments as ``VTRR["CONTEXT"]``."""

    def make(*entries, **config):
        name = store.new_name()
        queue = store.settings(**{"RETRY": None, **config})
        settings.VTRR = {"CONTEXT": entries, "QUEUES": {name: queue}}
        return get_queue(name)

    clear_contextvars()
    return make


@pytest.fixture
def exporter():
    return InMemorySpanExporter()


@pytest.fixture
def provider(exporter):
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    return provider
