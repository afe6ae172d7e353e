import pytest

from tests.combined.conftest import clock  # noqa: F401 - a fixture
from vtrr_django import get_queue


@pytest.fixture
def config():
    return {}


@pytest.fixture
def queues(store, settings, config):
    """Two queues that share a database. The second is always stored there."""
    first, second = store.new_name(), store.new_name()
    own = store.settings(RETRY=None, LEASE_SECONDS=600, **config)
    settings.VTRR = {"QUEUES": {first: own, second: {"DATABASE": store.history_alias}}}
    yield get_queue(first), get_queue(second)
    get_queue(first).runnables.clear()


@pytest.fixture
def queue(queues):
    return queues[0]
