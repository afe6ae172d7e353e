"""When a worker acts on a forced stop. tests/management has the cases with real processes."""

import sqlite3
import time
from contextlib import closing

import pytest
from django.db import connection

from tests.combined.conftest import clock  # noqa: F401 - a fixture
from tests.contract.jobs import put
from vtrr_django import StoreUnavailable
from vtrr_django.execution.forced_stops import ForcedStops
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker, RunnerSetup
from vtrr_django.signals import job_finished

pytestmark = pytest.mark.stores("sqlite", "redis", "postgres", "mariadb")


class Process:
    """Has started one job, and records the jobs for which it should end."""

    def __init__(self, queue):
        self.queue, self.ended = queue, []
        setup = RunnerSetup(end_process=self.ended.append)
        self.tracker = LeaseTracker(queue.source, "worker-7", NoHooks(), setup)
        self.stops = ForcedStops(self.tracker)
        [self.lease] = self.tracker.finish_and_lease([], 1)
        self.id, self.lease.started_at = self.lease.job.id, time.monotonic()

    def poll(self, times=3):
        for _ in range(times):
            self.stops.poll()
        return self.queue.explain(self.id).codes, len(self.ended)


@pytest.fixture
def process(make_queue):
    put((queue := make_queue()).engine, "acme")
    return Process(queue)


def test_only_a_forced_stop_ends_the_process_and_only_once(process):
    process.queue.stop(process.id)
    assert process.poll() == (["stop_requested"], 0)
    for force in (True, True, False):
        process.queue.stop(process.id, force=force)
        assert process.poll() == (["stop_forced"], 1)


def test_a_job_that_stops_by_itself_spares_its_process(process):
    process.queue.stop(process.id, force=True)
    process.poll(1)
    process.lease.outcome = process.lease.release_outcome()
    assert process.poll() == (["stop_forced"], 0)


def test_a_requeued_job_is_no_longer_forced(process):
    process.queue.stop(process.id, force=True)
    assert process.queue.source.fail_forced(process.lease.job.token, process.id)
    assert process.queue.requeue(process.id)
    again = Process(process.queue)
    again.queue.stop(again.id)
    assert again.poll() == (["stop_requested"], 0)


def test_it_is_reported_as_a_stop_of_its_tenant(process, listen):
    queue = process.queue
    finished = listen(job_finished, queue)
    queue.stop(process.id, force=True)
    queue.recorder._reset()  # Another process fails the job.
    queue.source.fail_forced(process.lease.job.token, process.id)
    assert queue.recorder.take().tenants["acme"].failed == 0
    sent = finished.call_args.kwargs
    assert (sent["status"], sent["partition_key"]) == ("stopped", "acme")


@pytest.mark.parametrize("answers", [True, False])
def test_a_silent_worker_is_named_to_operators(process, clock, answers):  # noqa: F811
    process.queue.stop(process.id, force=True)
    assert process.poll(2 * answers) == (["stop_forced"], answers)
    clock.advance(30)
    [reason] = process.queue.explain(process.id).reasons
    assert reason.code == ("stop_forced" if answers else "stop_failed")
    assert "worker-7" in reason.hint
    assert "worker-7" not in repr(process.queue.for_tenant("acme").explain(process.id))


@pytest.mark.stores("sqlite")
def test_the_worker_is_named_if_sqlite_stays_locked(process):
    connection.cursor().execute("PRAGMA busy_timeout = 1")
    with closing(connection), closing(sqlite3.connect(connection.settings_dict["NAME"])) as job:
        job.execute("BEGIN IMMEDIATE")
        with pytest.raises(StoreUnavailable, match="worker-7"):
            process.queue.stop(process.id, force=True)
