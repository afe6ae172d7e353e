"""A real worker that is busy with one queue when another gets jobs."""

import time

import pytest

from tests.races.waiting import until
from tests.starvation.workers import working

pytestmark = pytest.mark.stores("sqlite", "postgres", "redis")


def sleeper(queue, starts):
    """Return a task that appends its queue to ``starts``, and then sleeps."""

    @queue.task
    def sleep(self, seconds):
        starts.append(queue)
        time.sleep(seconds)

    return sleep


@pytest.mark.parametrize("slots", [1, pytest.param(4, marks=pytest.mark.extended)])
def test_a_job_gets_the_next_free_slot_during_a_flood_in_another_queue(make_queues, slots):
    default, nightly = make_queues({}, {})
    starts = []
    upload, rebuild = sleeper(default, starts), sleeper(nightly, starts)
    with working(default, nightly, slots=slots):
        rebuild.queue("large", [{"args": [0.1]}] * 100 * slots)
        until(lambda: len(starts) >= 6 * slots, "a busy worker")
        upload.enqueue(0, partition_key="small")
        before = len(starts)
        until(lambda: default in starts, "the upload")
    # The slots may be refilled while the notification is on its way.
    assert starts.index(default) - before <= 3 * slots
