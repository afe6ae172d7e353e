"""Counting leases and outcomes in memory."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from tests import launcher
from tests.clock import Clock
from tests.queues.stats.jobs import LEASE_SECONDS, LEASED_AT, end, lease, reclaimed, renewal
from tests.races.threads import together
from vtrr_django.domain.job import LeasedJob, OutcomeKind
from vtrr_django.queues.stats import recorder as module
from vtrr_django.queues.stats.counts import (
    COUNTERS,
    MAX_PARTITIONS,
    MAX_WORKERS,
    OTHER_TENANTS,
    Counts,
)
from vtrr_django.queues.stats.recorder import Recorder


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=clock.monotonic))
    return clock


@pytest.fixture
def recorder(clock):
    return Recorder()


def leased(recorder: Recorder, *jobs: LeasedJob, worker_id: str = "w") -> None:
    recorder.leased(jobs, worker_id, LEASE_SECONDS)


def counters(counted: Counts) -> dict[str, int]:
    """Return the counters that are not 0."""
    return {name: n for name in COUNTERS if (n := getattr(counted, name))}


# -- leases ------------------------------------------------------------------------


def test_a_wait_falls_back_to_the_enqueue_time_and_is_never_negative(recorder):
    unknown = lease(ready_at=None, enqueued_at=LEASED_AT.replace(hour=11))
    leased(recorder, unknown, lease(waited=-5.0))
    assert recorder.take().waits.total == pytest.approx(3600.0)


# -- ends --------------------------------------------------------------------------


def test_the_runtime_defaults_to_the_time_since_the_lease(recorder, clock):
    said, measured = lease(), lease()
    leased(recorder, said, measured)
    clock.now += 4.0
    recorder.finished([end(said, runtime=0.5), end(measured)], [True, True])
    counted = recorder.take()
    assert counted.runs.total == 4.5
    assert counted.tenants["acme"].worker_seconds == 4.5


def test_the_end_of_a_lease_that_began_elsewhere_has_no_tenant(recorder):
    ends = [end(lease()), end(lease(), OutcomeKind.FAIL, runtime=3.0)]
    recorder.finished(ends, [True, True])
    counted = recorder.take()
    assert counters(counted) == {"completed": 1, "failed": 1}
    assert (counted.runs.count, counted.runs.total) == (1, 3.0)
    assert counted.tenants == {}


def test_an_adopted_lease_has_a_tenant(recorder, clock):
    job = lease("b")
    recorder.adopt_lease(job, "w", LEASE_SECONDS)
    assert recorder.holding() == {"w": 1}
    clock.now += 2.0
    recorder.finished([end(job)], [True])
    counted = recorder.take()
    assert counters(counted) == {"completed": 1}
    assert counted.tenants["b"].worker_seconds == 2.0


def test_a_long_job_is_charged_while_it_runs_and_not_twice(recorder):
    job = lease()
    leased(recorder, job)
    charged = []
    for ran in (20.0, 40.0):
        recorder.renewed([renewal(job, ran)], [True], LEASE_SECONDS)
        charged.append(recorder.take().tenants["acme"].worker_seconds)
    recorder.renewed([renewal(job)], [True], LEASE_SECONDS)
    recorder.finished([end(job, runtime=41.5)], [True])
    counted = recorder.take()
    assert [*charged, counted.tenants["acme"].worker_seconds] == [20.0, 20.0, 1.5]
    assert counted.runs.total == 41.5


def test_renewals_of_others_leases_and_lost_ones_count_nothing(recorder):
    job = lease()
    leased(recorder, job)
    recorder.take()
    recorder.renewed([renewal(job, 9.0), renewal(lease(), 9.0)], [False, True], LEASE_SECONDS)
    assert recorder.take() == Counts()
    assert recorder.holding() == {}


def test_an_empty_reclaim_is_recorded_as_idle(recorder):
    recorder.record_reclaim()
    counted = recorder.take()
    assert (counted.reclaim_ran, counted.is_idle) == (True, True)
    assert not recorder.take().reclaim_ran
    recorder.reclaimed([reclaimed(lease(), dead=False)])
    assert not recorder.take().is_idle


# -- what is held ------------------------------------------------------------------


def test_holding_counts_leases_that_have_not_run_out(recorder, clock):
    jobs = [lease() for _ in range(3)]
    leased(recorder, *jobs[:2], worker_id="one")
    leased(recorder, jobs[2], worker_id="two")
    assert recorder.holding() == {"one": 2, "two": 1}
    clock.now += LEASE_SECONDS - 1
    recorder.renewed([renewal(jobs[0])], [True], LEASE_SECONDS)
    clock.now += 2
    assert recorder.holding() == {"one": 1}
    recorder.finished([end(jobs[0])], [True])
    assert recorder.holding() == {}


def test_an_unfinished_lease_is_forgotten_long_after_it_expires(recorder, clock):
    late, never = lease("late"), lease("never")
    leased(recorder, late, never)
    clock.now += LEASE_SECONDS + 3000
    recorder.take()
    recorder.finished([end(late, runtime=1.0)], [True])
    clock.now += 1000
    assert "late" in recorder.take().tenants
    recorder.finished([end(never, runtime=1.0)], [True])
    assert recorder.take().tenants == {}


# -- bounds ------------------------------------------------------------------------


def test_workers_beyond_the_most_are_not_told_apart(recorder):
    for number in range(MAX_WORKERS + 10):
        leased(recorder, lease(), worker_id=f"w{number}")
    leased(recorder, lease(), worker_id="w0")
    counted = recorder.take()
    assert counted.leases == MAX_WORKERS + 11
    assert len(counted.workers) == MAX_WORKERS
    assert counted.workers["w0"] == 2


@pytest.mark.extended
def test_unfinished_leases_are_bounded(recorder):
    first, last = lease("first"), lease("last")
    leased(recorder, first)
    for _ in range(21):
        leased(recorder, *[lease() for _ in range(1000)])
    leased(recorder, last)
    assert recorder.holding().total() <= 20_000
    recorder.take()
    recorder.finished([end(first), end(last)], [True, True])
    counted = recorder.take()
    assert counters(counted) == {"completed": 2}
    assert set(counted.tenants) == {"last"}


# -- taking ------------------------------------------------------------------------


def test_restored_counts_are_added_to_newer_ones(recorder):
    first, second = lease("a", waited=1.0), lease("b", waited=2.0)
    leased(recorder, first)
    recorder.record_reclaim()
    taken = recorder.take()
    leased(recorder, second, worker_id="v")
    recorder.finished([end(first, runtime=3.0), end(second, OutcomeKind.FAIL)], [True, False])
    recorder.restore(taken)
    counted = recorder.take()
    assert counters(counted) == {"leases": 2, "completed": 1, "refused": 1}
    assert counted.waits.total == pytest.approx(3.0)
    assert counted.runs.total == 3.0
    assert counted.workers == {"w": 1, "v": 1}
    assert counted.reclaim_ran
    assert [counted.tenants[key].leases for key in "ab"] == [1, 1]
    assert counted.tenants["a"].completed == 1


def test_restored_counts_stay_bounded(recorder):
    """As where the tables are missing for days, and tenants come and go."""
    for batch in range(5):
        leased(recorder, *[lease(f"t{batch}-{n}") for n in range(800)], worker_id=f"w{batch}")
        recorder.restore(recorder.take())
    counted = recorder.take()
    assert counted.leases == 4000
    assert len(counted.tenants) == MAX_PARTITIONS + 1
    assert counted.tenants[OTHER_TENANTS].leases == 4000 - MAX_PARTITIONS


def test_threads_count_at_the_same_time_and_nothing_is_lost():
    recorder, taken = Recorder(), list[Counts]()
    rounds = 2000

    def work() -> None:
        for number in range(rounds):
            job = lease(f"t{number % 7}")
            recorder.leased([job], "w", LEASE_SECONDS)
            recorder.finished([end(job, runtime=1.0)], [True])

    def tell() -> None:
        for number in range(rounds):
            counted = recorder.take()
            if number % 2:
                recorder.restore(counted)
            else:
                taken.append(counted)

    together(work, work, work, tell)
    total = recorder.take()
    for counted in taken:
        total.merge(counted)
    assert counters(total) == {"leases": 3 * rounds, "completed": 3 * rounds}
    assert total.runs.total == 3.0 * rounds
    assert sum(tenant.worker_seconds for tenant in total.tenants.values()) == 3.0 * rounds
    assert recorder.holding() == {}


def test_a_forked_process_starts_empty_even_if_a_thread_was_counting():
    ended = launcher.run("-m", "tests.queues.stats.forked")
    assert ended.status == 0, ended.err
    child, parent = (json.loads(line) for line in ended.out.splitlines())
    assert child == {"who": "child", "leases": 1, "completed": 1, "holding": {}}
    assert parent == {"who": "parent", "leases": 1, "completed": 1, "holding": {}}
