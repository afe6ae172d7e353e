"""``store_result``, ``Queue.find()``, and the time limits of a queue."""

import pytest
from asgiref.sync import async_to_sync

from tests.errors import invalid
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


def test_only_tasks_that_opt_in_store_their_results(make_queue):
    queue = make_queue()

    @queue.task(store_result=True, soft_time_limit=60)
    def stores(self, valid):
        return (1, "two") if valid else object()

    @queue.task
    def ignores(self):
        return object()

    ids = [stores.enqueue(valid, partition_key="a") for valid in (True, False)]
    ids.append(ignores.enqueue(partition_key="a"))
    queue.worker().run_burst()
    stored, rejected, ignored = map(queue.find, ids)
    assert (stored.status, stored.result) == ("completed", [1, "two"])
    assert (ignored.status, ignored.has_result) == ("completed", False)
    assert (rejected.status, rejected.delivery_count) == ("failed", 0)
    assert "result: Cannot store" in rejected.reason
    assert async_to_sync(queue.afind)(ids[0]) == stored
    with invalid("job_id"):
        queue.find(1.5)


def test_the_size_limit_counts_bytes(make_queue):
    queue = make_queue(MAX_RESULT_BYTES=100)
    task = queue.task(store_result=True)(lambda self, count: "ü" * count)
    ids = [task.enqueue(count, partition_key="a") for count in (49, 50)]
    run_jobs(queue)
    assert [queue.find(job_id).status for job_id in ids] == ["completed", "failed"]


def test_a_tasks_own_time_limits_replace_both_of_the_queues(make_queue):
    queue = make_queue(SOFT_TIME_LIMIT=10, TIME_LIMIT=20)

    @queue.task
    def default(self):
        return self.request.timelimit

    @queue.task(time_limit=3600)
    def own(self):
        return self.request.timelimit

    assert (default(), own()) == ((20, 10), (3600, None))
