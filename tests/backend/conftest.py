import pytest

from tests.backend import tasks

pytestmark = [pytest.mark.all_versions, pytest.mark.django_6_0]


@pytest.fixture(autouse=True)
def _fair_backend(settings):
    settings.TASKS = {"default": tasks.FAIR, "immediate": tasks.IMMEDIATE | {"QUEUES": []}}
    tasks.calls.clear()


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


@pytest.fixture
def connect():
    """A function that connects a receiver to one of Django's task signals, for this test."""
    connected = []

    def connect(name, receiver, framework=tasks.framework):
        connected.append((getattr(framework.signals, name), receiver))
        getattr(framework.signals, name).connect(receiver)

    yield connect
    for signal, receiver in connected:
        signal.disconnect(receiver)
