"""The statistics that queues and workers record, and what works without their tables."""

from __future__ import annotations

import logging
from typing import Any
from unittest.mock import Mock

import pytest
from django.core.management import CommandError, call_command
from django.db import connections

from tests.contract.jobs import put
from tests.worker.fakes import Running, tune, wait_until
from vtrr_django import Discard, Queue, Snooze, StoreUnavailable
from vtrr_django.contrib.celery.triggers import reclaim as beat
from vtrr_django.exceptions import ValidationError
from vtrr_django.models import QueueTotals, WorkerSighting

pytestmark = pytest.mark.stores("sqlite")
both_engines = pytest.mark.stores("sqlite", "redis")


@pytest.fixture
def queue(make_queue):
    return make_queue(LEASE_SECONDS=30)


def counts(queue: Queue) -> dict[str, int]:
    return {name: n for name, n in queue.figures.totals().counts.items() if n}


# -- what a worker leaves behind ---------------------------------------------------


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_a_workers_statistics(queue):
    @queue.task
    def act(self: Any, what: str) -> None:
        if what == "give up":
            raise Discard("no use")
        if what == "snooze":
            raise Snooze(3600)

    queue.worker(worker_id="one", poll_interval=0.01).run_burst()
    [idle] = queue.figures.workers()
    assert (idle.worker_id, idle.jobs, idle.leased_at, counts(queue)) == ("one", 0, None, {})

    for what, key in [("end", "a"), ("end", "a"), ("end", "b"), ("give up", "b"), ("snooze", "c")]:
        act.enqueue(what, partition_key=key)
    queue.worker(worker_id="one", poll_interval=0.01).run_burst()

    totals = queue.figures.totals()
    assert counts(queue) == {"leases": 5, "completed": 3, "failed": 1, "snoozed": 1}
    assert totals.waits.count == totals.runs.count == 5
    assert totals.leased_at is not None
    assert totals.reclaimed_at is not None
    assert totals.beat_at is None

    tenants = queue.figures.tenants()
    assert {key: one.leases for key, one in tenants.items()} == {"a": 2, "b": 2, "c": 1}
    assert {key: one.completed for key, one in tenants.items()} == {"a": 2, "b": 1, "c": 0}
    assert {key: one.failed for key, one in tenants.items()} == {"a": 0, "b": 1, "c": 0}
    seconds, total = queue.figures.worker_seconds(["a", "b", "c"])
    assert queue.figures.worker_seconds([]) == ({}, total)
    assert total == pytest.approx(sum(seconds.values()))
    assert total == pytest.approx(totals.runs.total, abs=1e-5)
    assert min(seconds.values()) > 0

    [worker] = queue.figures.workers()
    assert (worker.worker_id, worker.jobs, worker.holding) == ("one", 5, 0)
    assert worker.leased_at is not None
    assert worker.started_at <= worker.leased_at <= worker.seen_at


def test_a_stopped_worker_saves_its_statistics(queue):
    queue.task(lambda self: None).enqueue(partition_key="a")
    running = Running(queue.worker(poll_interval=0.01))
    wait_until(lambda: queue.stats()["completed"])
    running.worker.stop()
    running.end()
    assert counts(queue) == {"leases": 1, "completed": 1}
    assert [(one.jobs, one.holding) for one in queue.figures.workers()] == [(1, 0)]


# -- by hand -----------------------------------------------------------------------


@both_engines
def test_every_verb_is_counted(queue):
    put(queue.engine, *"abcdef")
    jobs = queue.lease(6, "hand")
    queue.measure("hand")
    [hand] = queue.figures.workers()
    assert (hand.jobs, hand.holding) == (6, 6)
    assert queue.ack(jobs[0])
    assert not queue.ack(jobs[0])
    assert queue.fail(jobs[1], "no", runtime=7.0)
    assert queue.retry(jobs[2], 60)
    assert queue.snooze(jobs[3], 60)
    assert queue.release(jobs[4])
    assert queue.depth().scheduled == 2
    assert queue.renew(jobs[5], runtime=10.0)
    queue.measure("hand")
    ends = ("completed", "failed", "retried", "snoozed", "released", "refused")
    assert counts(queue) == {"leases": 6} | dict.fromkeys(ends, 1)
    [hand] = queue.figures.workers()
    assert (hand.jobs, hand.holding) == (6, 1)
    seconds, _ = queue.figures.worker_seconds([jobs[1].partition_key, jobs[5].partition_key])
    assert seconds[jobs[1].partition_key] == 7.0
    assert seconds[jobs[5].partition_key] == 10.0


@both_engines
def test_expired_leases_are_counted_by_the_process_that_reclaims_them(make_queue, store):
    queue = make_queue(MAX_TIMEOUTS=2)
    put(queue.engine, "a")
    for _ in range(2):
        assert queue.lease()
        store.advance(queue.name, 3600)
        call_command("vtrr_reclaim")
    assert counts(queue) == {"leases": 2, "reclaimed": 2, "failed": 1}
    assert queue.figures.tenants()["a"].failed == 1
    totals = queue.figures.totals()
    assert totals.reclaimed_at is not None
    assert totals.beat_at is None


def test_a_worker_id_is_checked_before_anything_is_taken(queue):
    put(queue.engine, "a")
    assert queue.lease()
    with pytest.raises(ValidationError, match="worker_id"):
        queue.measure("x" * 300)
    queue.measure()
    assert counts(queue) == {"leases": 1}


# -- without the tables ------------------------------------------------------------


@pytest.fixture
def without_tables(store, queue):
    """The database as before the migration."""
    with connections[queue.config.database].schema_editor() as editor:
        for model in (QueueTotals, WorkerSighting):
            editor.delete_model(model)
    yield
    with connections[queue.config.database].schema_editor() as editor:
        for model in (QueueTotals, WorkerSighting):
            editor.create_model(model)


@pytest.mark.usefixtures("without_tables")
def test_a_worker_runs_jobs_without_the_tables_and_says_so_once(queue, caplog, monkeypatch):
    tune(monkeypatch, first_measure=0.01, measure_interval=0.01)
    done: list[int] = []

    @queue.task
    def count(self: Any, number: int) -> None:
        done.append(number)

    monkeypatch.setattr(queue, "measure", measure := Mock(wraps=queue.measure))
    running = Running(queue.worker(poll_interval=0.01))
    count.queue(partition_key="a", tasks=[{"args": [number]} for number in range(5)])
    wait_until(lambda: len(done) == 5 and measure.call_count > 3, "jobs to run and figures to fail")
    running.worker.stop()
    assert running.end().succeeded == 5
    said = [record for record in caplog.records if "migrate" in record.getMessage()]
    assert [record.levelno for record in said] == [logging.WARNING]
    assert queue.recorder.take().completed == 5


@pytest.mark.usefixtures("without_tables")
def test_reclaim_does_its_work_without_the_tables(queue, store, caplog):
    for _ in range(2):
        put(queue.engine, "a")
        assert queue.lease()
        store.advance(queue.name, 3600)
        assert beat.run(queue) == 1
    said = [record for record in caplog.records if "migrate" in record.getMessage()]
    assert [record.levelno for record in said] == [logging.WARNING]
    assert queue.lease()
    store.advance(queue.name, 3600)
    with pytest.raises(CommandError, match="migrate"):
        call_command("vtrr_reclaim")
    assert queue.stats()["claimed"] == 0


@pytest.mark.stores("sqlite", "postgres", "mariadb")
@pytest.mark.usefixtures("without_tables")
def test_reading_without_the_tables_suggests_migrate(queue):
    with pytest.raises(StoreUnavailable, match="migrate"):
        queue.figures.totals()
    with pytest.raises(StoreUnavailable, match="migrate"):
        queue.figures.workers()
