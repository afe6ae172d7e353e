"""A resumable job waits from its last yield, although it keeps its ready time."""

from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock, patch

import pytest

from tests.contract.stores import every_store
from tests.health.conftest import findings, idle, status
from tests.steps.test_state import recording, run_slice
from vtrr_django.engines.redis import scripts
from vtrr_django.health.probe import Probe, ProbeSession, overviews
from vtrr_django.health.status import queue_state
from vtrr_django.models import JobStep

pytestmark = every_store


@pytest.fixture
def queue(make_queue):
    return make_queue(HEALTH_MAX_WAIT=300)


@contextmanager
def an_hour_ago(store, queue):
    """Enqueue old jobs. On Redis, ``advance()`` cannot change their ready time afterwards."""
    if queue.config.engine != "redis":
        yield
        store.advance(queue.name, 3600)
        return
    read = scripts.read_source
    with (
        patch.dict(queue.engine.commands._scripts, clear=True),
        patch("vtrr_django.engines.redis.commands.load", scripts.load.__wrapped__),
        patch.object(scripts, "read_source") as earlier,
    ):
        earlier.side_effect = lambda name: read(name).replace("clock[1]", "clock[1] - 3600")
        yield


def yield_old_jobs(store, queue, keys="a", behind=()):
    """Let a job of each tenant yield, an hour after all the jobs were enqueued."""
    task = queue.task(recording([]))
    with an_hour_ago(store, queue):
        for key in (*keys, *behind):
            task.enqueue(partition_key=key)
    for _ in keys:
        run_slice(queue)
    return task


def verdicts(queue):
    found, [overview] = findings(queue), overviews([queue])
    assert queue_state(overview) == queue_state(Probe(queue, ProbeSession()))
    return found["age"].status, found["workers"].status, queue_state(overview)


def test_the_wait_counts_from_the_last_yield(store, queue):
    yield_old_jobs(store, queue).enqueue(partition_key="a")
    assert verdicts(queue) == ("ok", "ok", "active")
    earlier = datetime.now(UTC) - timedelta(seconds=600)
    JobStep.objects.using(store.history_alias).update(updated_at=earlier)
    assert verdicts(queue) == ("critical", "critical", "no_workers")


@pytest.mark.parametrize("key", ["a", "b"])
def test_an_old_job_that_has_not_started_is_reported(store, queue, key):
    yield_old_jobs(store, queue, behind=key)
    assert verdicts(queue) == ("critical", "critical", "no_workers")


def test_an_old_job_beyond_the_first_page_is_reported(store, queue):
    task = queue.task(recording([]))
    with an_hour_ago(store, queue):
        task.enqueue(partition_key="a", priority=-1)
    task.queue("a", [{}] * 101)
    before = status(queue, "age")  # Redis only knows the age of a tenant's next job.
    run_slice(queue)
    assert status(queue, "age") == before


def test_workers_are_not_late_for_a_job_that_has_just_yielded(store, make_queue, monkeypatch):
    queue = make_queue()
    yield_old_jobs(store, queue)
    assert status(queue, "workers") == "warning"
    queue.measure(worker_id="worker")
    idle(queue, 120)
    monkeypatch.setattr("vtrr_django.health.blocked.STARVING_SECONDS", 300)
    monkeypatch.setattr(queue.engine, "stuck_partitions", list)
    assert (status(queue, "workers"), "starving" in findings(queue)) == ("ok", False)


@pytest.mark.extended
@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize(("behind", "expected"), [((), "ok"), (["24"], "critical")])
def test_the_jobs_of_only_a_few_tenants_are_read(store, queue, monkeypatch, behind, expected):
    yield_old_jobs(store, queue, [str(n) for n in range(25)], behind)
    monkeypatch.setattr(queue.engine, "jobs", jobs := Mock(wraps=queue.engine.jobs))
    assert status(queue, "age") == expected
    assert jobs.call_count <= 20


def test_steps_are_not_read_within_the_limits(store, queue, monkeypatch):
    queue.task(recording([])).enqueue(partition_key="a")
    run_slice(queue)
    monkeypatch.setattr(JobStep, "objects", steps := Mock())
    assert (verdicts(queue), steps.mock_calls) == (("ok", "ok", "active"), [])
