from __future__ import annotations

import logging

import pytest

from tests.worker.fakes import MemorySource, logged, running, wait_until
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.worker import TaskContext


def test_each_running_job_is_renewed_with_its_runtime(blocked):
    def runtimes(job_id):
        return [one.runtime or 0.0 for one in source.renewals if one.job_id == job_id]

    source = MemorySource(lease_seconds=0.05)
    source.task(blocked)
    ids = {source.put() for _ in range(3)}
    with running([source], concurrency=3):
        # The first renewal may come before the job's first instruction.
        wait_until(lambda: all(sum(map(bool, runtimes(job_id))) >= 3 for job_id in ids))
        blocked.go.set()
    assert {one.job_id for one in source.renewals} == {one.job_id for one in source.outcomes} == ids
    for outcome in source.outcomes:
        reported = [*runtimes(outcome.job_id), outcome.runtime]
        assert reported == sorted(reported)


def test_without_heartbeat_nothing_is_renewed(blocked):
    other = MemorySource("renewed", lease_seconds=0.03)
    source = MemorySource("silent", lease_seconds=0.03, heartbeat=False)
    for each in (source, other):
        each.task(blocked)
        each.put()
    with running([source, other], concurrency=2):
        wait_until(lambda: len(other.renewals) >= 5)
        blocked.go.set()
    assert source.renewals == []


def test_a_lost_lease_is_said_and_its_outcome_refused(blocked, caplog):
    source = MemorySource(lease_seconds=0.03)
    source.task(blocked)
    job_id = source.put()
    with caplog.at_level(logging.WARNING), running([source]) as run:
        wait_until(lambda: source.renewals)
        source.steal(job_id)
        wait_until(lambda: logged(caplog, "WARNING", job_id=job_id))
        asked = len(source.renewals)
        blocked.go.set()
        wait_until(lambda: source.refused)
        run.worker.stop()
        summary = run.end()
    assert [outcome.kind for outcome in source.refused] == [OutcomeKind.ACK]
    assert len(source.renewals) == asked, "a lost lease is renewed no more"
    assert (summary.lost, summary.succeeded) == (1, 0)
    assert len(logged(caplog, "WARNING", job_id=job_id)) == 1


@pytest.mark.parametrize("error", [StoreUnavailable("down"), OSError(), SystemExit(1)], ids=repr)
def test_a_store_that_fails_to_renew_is_asked_again(blocked, caplog, error):
    source = MemorySource(lease_seconds=0.03)
    source.task(blocked)
    source.put()
    with caplog.at_level(logging.INFO), running([source]):
        wait_until(lambda: source.renewals)
        source.renewals_down = error
        wait_until(lambda: source.failed_calls >= 4)
        renewed = len(source.renewals)
        source.renewals_down = None
        wait_until(lambda: len(source.renewals) > renewed)
        blocked.go.set()
        wait_until(lambda: source.outcomes)
    assert len(logged(caplog, "WARNING", queue="memory")) == 1
    assert len(logged(caplog, "INFO", queue="memory")) == 1


def test_a_job_that_died_is_renewed_no_more(blocked):
    source = MemorySource(lease_seconds=0.03)
    source.task(blocked)

    def die(context: TaskContext) -> None:
        raise SystemExit

    source.task(die, name="die")
    source.put(task="die", id="dead")
    alive = source.put()
    with running([source]):
        wait_until(lambda: alive in source.started)
        before = len(source.renewals)
        wait_until(lambda: len(source.renewals) >= before + 5)
        blocked.go.set()
    # While it lived it might be renewed; one renewal may have been on its way.
    assert {renewal.job_id for renewal in source.renewals[before + 1 :]} == {alive}
