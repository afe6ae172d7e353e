"""Requests run the maintenance of their queue."""

import logging
from unittest.mock import Mock

import pytest

from tests.api.api_client import Api
from tests.clock import Clock
from tests.races.threads import Background, Halt
from tests.worker.fakes import MemorySource
from vtrr_django.api import maintenance
from vtrr_django.api.maintenance import RequestMaintenance
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.execution import logs
from vtrr_django.execution import maintenance as schedule
from vtrr_django.models import CompletedJob, FailedJob

pytestmark = pytest.mark.stores("sqlite")


@pytest.mark.stores("sqlite", "redis")
def test_a_request_reclaims_archives_measures_and_prunes(make_queue, store, monkeypatch):
    monkeypatch.setattr(schedule, "FIRST_MEASURE", 0.0)
    monkeypatch.setattr(schedule, "FIRST_PRUNE", 0.0)
    queue = make_queue(FAILED_RETENTION=1)
    queue.put_all([{"task": "t"}] * 4)
    _, completed, *failed = queue.lease(4, "elsewhere")
    for job in failed:
        queue.fail(job, "no")
    store.age(queue.name)
    queue.ack(completed)
    store.advance(queue.name, 100)

    Api(queue.name).get("partitions")

    assert queue.depth().ready == 1
    assert (CompletedJob.objects.count(), FailedJob.objects.count()) == (1, 1)
    assert [one.worker_id for one in queue.figures.workers()] == ["elsewhere"]
    assert [one.ready for one in queue.figures.minutes() if one.ready is not None] == [1]


def test_statistics_are_saved_at_shutdown(api, queue):
    api.publish({}, {})
    api.claim(2)
    maintenance.close()
    assert queue.figures.totals().counts["leases"] == 2


# -- the rules by themselves -------------------------------------------------------


class Fake(MemorySource):
    """A queue that notes what is done, and does not answer when it is told not to."""

    def __init__(self) -> None:
        super().__init__("fake", reclaim_interval=5.0)
        self.done: list[str] = []
        self.away = False

    def _do(self, what: str) -> None:
        self.done.append(what)
        if self.away:
            raise StoreUnavailable("no answer")

    def archive(self) -> None:
        self._do("archive")

    def reclaim_and_dispatch(self) -> None:
        self._do("reclaim")

    def measure(self, worker_id, beat) -> None:
        self._do("measure")

    def prune(self) -> None:
        self._do("prune")


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    for module in (maintenance, schedule, logs):
        monkeypatch.setattr(module, "time", clock)
    return clock


def test_each_step_runs_as_often_as_in_a_worker(clock):
    queue = Fake()
    runner = RequestMaintenance(queue)
    for _ in range(1000):
        runner.run_due()
        clock.now += 0.1
        runner.run_due()
    counts = {what: queue.done.count(what) for what in ("archive", "reclaim", "measure", "prune")}
    assert counts["archive"] == pytest.approx(100, abs=10)  # seconds, of which steps take a bit
    assert counts["reclaim"] == pytest.approx(20, abs=1)
    assert counts["measure"] == pytest.approx(10, abs=1)
    assert counts["prune"] == 2


def test_an_outage_is_logged_once_and_backs_off(clock, caplog):
    queue = Fake()
    runner = RequestMaintenance(queue)
    queue.away = True
    with caplog.at_level(logging.INFO):
        for _ in range(600):
            runner.run_due()
            clock.now += 0.1
        # The pauses grow, so requests rarely wait for the store's timeout.
        assert len(queue.done) < 35
        warnings = [(record.levelno, record.queue, record.exc_info) for record in caplog.records]
        assert warnings == [(logging.WARNING, "fake", None)] * 4  # Once for each step.
        queue.away = False
        clock.now += 60
        runner.run_due()
        assert [record.levelno for record in caplog.records[4:]] == [logging.INFO] * 4


@pytest.mark.parametrize("broken", ["reclaim_and_dispatch", "archive", "measure", "prune"])
def test_a_failing_step_does_not_block_the_others(clock, caplog, broken):
    queue = Fake()
    setattr(queue, broken, Mock(side_effect=TypeError))
    runner = RequestMaintenance(queue)
    for _ in range(200):
        runner.run_due()
        clock.now += 1
    assert len({step for step in queue.done if queue.done.count(step) >= 3}) == 3
    assert caplog.records[0].exc_info


def test_other_threads_do_not_wait_for_running_maintenance():
    queue, halt = Fake(), Halt()
    queue.archive = halt.before(queue.archive)
    runner = RequestMaintenance(queue)
    first = Background(runner.run_due)
    halt.reached()
    runner.run_due()
    assert queue.done == ["reclaim"]
    halt.go_on()
    first.result()
    assert queue.done[:2] == ["reclaim", "archive"]
