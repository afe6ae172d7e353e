"""Jobs keep starting, and never overlap, on a site that clears its cache every few seconds."""

from unittest import mock

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from tests.queues.unsent.helpers import database_down, down, drain, flush, once, put
from vtrr_django.models import LeaseRecord

SILENCE = 60
"""The length of a roll call, because these tests lease with ``Queue.lease()``."""


@pytest.fixture
def server(forgetful):
    return forgetful


@pytest.fixture
def clear(queue, server, clock):
    """A function that lets some seconds pass, flushes Redis, and rebuilds the queue."""

    def clear(after=20):
        clock.advance(after)
        flush(server)
        queue.reclaim()

    return clear


@pytest.fixture
def cleared_often(queue, clear):
    queue.lease()
    for _ in range(5):
        clear()


def labels(jobs):
    return [job.args[0] for job in jobs]


def test_jobs_start_although_every_roll_call_is_interrupted(queue, clear):
    put(queue, "ABC")
    [job] = queue.lease()
    started = []
    for _ in range(6):
        clear()
        started.append(labels(queue.lease(10)))
        assert queue.renew(job)
    assert started == [[], [], [], [], ["B", "C"], []]
    assert queue.ack(job)


@pytest.mark.usefixtures("cleared_often")
def test_a_rebuild_restores_the_leases_and_their_limits(queue, clear):
    queue.set_partition("a", limit=1)
    put(queue, "AB")
    put(queue, "C", partition_key="c")
    [job] = queue.lease()
    clear()
    assert labels(queue.lease(10)) == ["C"]
    assert queue.ack(job)
    assert labels(queue.lease(10)) == ["B"]


@pytest.mark.usefixtures("cleared_often")
def test_a_retry_does_not_wait_for_its_old_lease(queue, clear):
    put(queue, "A")
    assert queue.retry(*queue.lease(), 0)
    clear()
    assert drain(queue) == ["A"]


@pytest.mark.usefixtures("cleared_often")
@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_saved_lease_expires_unless_it_is_renewed(queue, clear, is_renewed):
    put(queue, "A")
    [job] = queue.lease(lease_seconds=30)
    for _ in range(2):
        clear()
        assert not is_renewed or queue.renew(job, lease_seconds=30)
    assert labels(queue.lease()) == ([] if is_renewed else ["A"])


@once
def test_a_restored_lease_counts_no_timeout(configure, cleared_often, clear, clock):
    queue = configure(MAX_TIMEOUTS=1)
    put(queue, "A")
    queue.lease(lease_seconds=30)
    clear()
    clock.advance(SILENCE + 1)
    assert drain(queue) == ["A"]


@pytest.mark.usefixtures("cleared_often")
def test_a_lease_that_is_lost_before_it_is_saved_does_not_start(queue, clear):
    put(queue, "A")
    leases = queue.engine.records.leases
    save = leases.replace

    def clear_first(old, new, expires):
        if new:
            clear()
        save(old, new, expires)

    with mock.patch.object(leases, "replace", clear_first):
        assert queue.lease() == []
    clear()
    assert drain(queue) == ["A"]


@once
@pytest.mark.usefixtures("cleared_often")
def test_no_job_starts_if_its_lease_cannot_be_saved(queue):
    put(queue, "A")
    with database_down():
        assert queue.lease() == []
    assert drain(queue) == ["A"]


@once
@pytest.mark.usefixtures("cleared_often")
def test_a_restart_still_has_a_roll_call(queue, server, clock):
    put(queue, "A")
    with down(server):
        pass
    queue.reclaim()
    assert queue.lease() == []
    clock.advance(SILENCE + 1)
    assert drain(queue) == ["A"]


@pytest.mark.parametrize(("pause", "is_saved"), [(119, True), (121, False)])
def test_only_losses_in_quick_succession_cost_queries(queue, clear, clock, pause, is_saved):
    queue.lease()
    put(queue, "A")
    clear()
    clear(after=pause)
    clock.advance(SILENCE + 1)
    with CaptureQueriesContext(connection) as queries:
        assert len(queue.lease()) == 1
    assert bool(queries) == is_saved


@pytest.mark.usefixtures("cleared_often")
def test_maintenance_deletes_the_leases_once_the_losses_have_stopped(queue, clock):
    put(queue, "A")
    [job] = queue.lease()
    counts = []
    for _ in range(2):
        queue.source.record_inventory()
        counts.append(LeaseRecord.objects.count())
        clock.advance(121)
    assert (counts, queue.ack(job)) == ([1, 0], True)
