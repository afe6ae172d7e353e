from contextlib import closing

import pytest

from tests import services
from tests.combined.clock import Clock
from tests.own_redis import PROGRAM, OwnRedis
from tests.queues.batches.helpers import Tasks
from tests.races.waiting import WAIT_TIMEOUT
from vtrr_django import get_queue
from vtrr_django.queues.limits import availability

pytestmark = [
    pytest.mark.extended,
    pytest.mark.django_db(transaction=True),
    pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning"),
]


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    """Keep a busy machine from looking like a frozen Redis. Call this to restore the defaults."""
    defaults = {name: getattr(availability, name) for name in ("CHECK_SECONDS", "BRIEF_SECONDS")}
    for name in defaults:
        monkeypatch.setattr(availability, name, WAIT_TIMEOUT)
    return lambda: vars(availability).update(defaults)


@pytest.fixture
def server(disposable_redis):
    return disposable_redis


@pytest.fixture(scope="session")
def _forgetful_redis():
    services.need_program(PROGRAM)
    with closing(OwnRedis()) as server:
        yield server


@pytest.fixture
def forgetful(_forgetful_redis):
    """A server without persistence. A module that needs it overrides ``server``."""
    with _forgetful_redis.restored():
        yield _forgetful_redis
        (_forgetful_redis.folder / "dump.rdb").unlink(missing_ok=True)


@pytest.fixture
def configure(server, settings):
    """A function that changes the settings of the test's queue, and returns it."""
    queue = get_queue("unsent")

    def configure(**more):
        redis = {"ENGINE": "redis", "URL": f"{server.url()}?socket_timeout=1"}
        own = {**redis, "RETRY": None, "LEASE_SECONDS": 3600, **more}
        settings.VTRR = {"QUEUES": {queue.name: own}}
        return queue

    yield configure
    queue.runnables.clear()
    vars(queue.source).pop("sender", None)


@pytest.fixture
def queue(configure):
    return configure()


@pytest.fixture
def tasks(queue):
    return Tasks(queue)


@pytest.fixture
def clock():
    with Clock().installed() as clock:
        yield clock
