"""The fakeredis_queues fixture, a project's own fakeredis, and skip_delays on both."""

import uuid

import celery
import pytest

from tests.testing.site import PYTEST
from vtrr_django import QuotaExceeded, Snooze, get_queue
from vtrr_django.testing import run_jobs

TESTS = """
import pytest
from fakeredis import FakeRedisConnection
from shop.tasks import QUEUES, enqueue_all, upload
from vtrr_django import get_queue
from vtrr_django.testing import assert_enqueued, run_jobs

@pytest.fixture
def jobs(db): assert enqueue_all() == 5

@pytest.mark.parametrize("again", range(2))
def test_fixture(jobs, fakeredis_queues, again):
    assert [queue.engine.config.engine for queue in QUEUES] == ["redis", "redis", "orm", "redis"]
    assert run_jobs(QUEUES).succeeded == 4
    upload.enqueue(partition_key="left over", delay=60)
    assert_enqueued(upload, times=1)

@pytest.mark.django_db(False)
def test_with_the_other_fixture(fakeredis_queues, isolated_queues, client):
    assert client.get("/").content == b"5"
    assert get_queue().engine.is_fake

def test_requested_late(request):
    request.getfixturevalue("fakeredis_queues")
    assert enqueue_all() == 5
    assert get_queue().engine.is_fake

def test_own_fakeredis(settings, transactional_db):
    assert get_queue().engine.config.engine == "orm"
    options = {"CONNECTION_POOL_KWARGS": {"connection_class": FakeRedisConnection}}
    fake = {**settings.CACHES["default"], "LOCATION": "redis://fake/0", "OPTIONS": options}
    settings.CACHES = {"default": fake}
    upload.enqueue(partition_key="a")
    upload.enqueue(partition_key="a", delay=3600)
    assert get_queue().engine.is_fake
    assert run_jobs(skip_delays=True).succeeded == 2
"""


@pytest.mark.extended
def test_a_project(site):
    site.write({"test_it.py": TESTS})
    with site.untouched():
        assert "5 passed" in site.run(f"{PYTEST} --no-migrations")


@pytest.mark.extended
@pytest.mark.parametrize("package", ["fakeredis", "lupa"])
def test_a_missing_package_is_named(site, package):
    site.write({"test_it.py": "def test_it(fakeredis_queues): ..."})
    hide = f"import sys; sys.modules[{package!r}] = None"
    output = site.run(f"{PYTEST} --no-migrations || true", hide)
    assert 'Run: pip install "fakeredis[lua]"' in output


@pytest.fixture
def configure(fakeredis_queues, settings, tmp_path):
    def configure(**config):
        name = uuid.uuid4().hex
        absent = {"ENGINE": "redis", "URL": f"unix://{tmp_path}/absent"}
        settings.VTRR = {"QUEUES": {name: absent | config}}
        assert get_queue(name).engine.is_fake
        return get_queue(name)

    return configure


def test_skip_delays_runs_in_due_order(configure):
    queue, order = configure(), []

    @queue.task
    def work(self, name):
        order.append(name)
        if name == "s":
            raise Snooze(100)

    queue.pause("p")
    for name, delay in (("b", 250), ("a", 150), ("p", 50), ("s", 0)):
        work.enqueue(name, partition_key=name, delay=delay)
    assert run_jobs(queue, skip_delays=True, max_jobs=7).snoozed == 5
    assert "".join(order) == "ssasbss"


@pytest.mark.extended
@pytest.mark.parametrize("limit", ["RATE", "PARTITION_RATE", "queue throttle", "tenant throttle"])
def test_skip_delays_skips_rates_and_throttles(configure, limit):
    queue = configure(**({limit: "1/h"} if limit.isupper() else {}))
    task = queue.task(lambda self: None)
    task.queue(partition_key="a", tasks=[{}] * 3)
    if "throttle" in limit:
        (queue.for_tenant("a") if "tenant" in limit else queue).throttle(3600)
    ran = run_jobs(queue).succeeded
    assert ran <= 1
    assert ran + run_jobs(queue, skip_delays=True).succeeded == 3


@pytest.mark.extended
def test_skip_delays_respects_locks_and_paused_tasks(configure):
    queue, order = configure(), []

    @queue.task(lock="one")
    def locked(self, name):
        order.append(name)

    paused = queue.task(lambda self: order.append("paused"))
    paused.enqueue(partition_key="a", delay=10)
    queue.pause_task(paused.name)
    locked.enqueue("first", partition_key="a")
    locked.enqueue("second", partition_key="a")
    [lease] = queue.lease()
    assert run_jobs(queue, skip_delays=True).succeeded == 0
    queue.ack(lease)
    run_jobs(queue, skip_delays=True)
    queue.resume_task(paused.name)
    run_jobs(queue)
    assert order == ["second", "paused"]


@pytest.mark.extended
def test_a_queue_keeps_its_settings(configure):
    class Base(celery.Task):
        pass

    with celery.Celery(broker="memory://", task_always_eager=True):
        queue = configure(
            CELERY_QUEUE="c",
            PARTITION_BACKLOG=1,
            RETRY={"max_retries": 2, "base_delay": 600},
            HASH_TAG=True,
            MIN_REPLICAS=1,
        )

        @queue.task(base=Base)
        def work(self):
            if isinstance(self, Base):
                raise LookupError

        work.enqueue(partition_key="a")
        with pytest.raises(QuotaExceeded):
            work.enqueue(partition_key="a")
        summary = run_jobs(queue, skip_delays=True)
    assert (summary.retried, summary.failed) == (2, 1)
