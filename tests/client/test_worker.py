"""A worker of a remote queue: it runs jobs as a local one does, and sits out an outage."""

from __future__ import annotations

import logging
from dataclasses import dataclass

import pytest

from tests.client.fakes import says, silent, unsent
from tests.clock import Clock
from tests.engine_calls import finish_and_lease
from tests.races.waiting import until
from tests.worker.fakes import Running
from vtrr_django import ConfigurationError
from vtrr_django.client import RemoteQueue, leases, transport
from vtrr_django.client.serialization import ResponseBody

FAST = {"poll_interval": 0.005, "backoff_interval": 0.01}


@dataclass
class Order:
    what: str


@pytest.fixture(autouse=True)
def _short_outage_pauses(monkeypatch):
    monkeypatch.setattr("vtrr_django.execution.logs.FIRST_PAUSE", 0.01)


def publish(queue: RemoteQueue, *whats: str) -> list[str]:
    return queue.publish_many([Order(what) for what in whats], partition_key="acme")


# -- how jobs end ----------------------------------------------------------------------


def test_a_task_with_a_base_class_is_postponed(queue, caplog):
    class TenantTask: ...

    @queue.task(base=TenantTask)
    def export(self): ...

    export.enqueue(partition_key="acme")
    summary = queue.worker(max_jobs=1, **FAST).run_burst()
    assert (summary.succeeded, summary.snoozed) == (0, 1)
    assert "TenantTask" in caplog.text


@pytest.mark.extended
def test_leases_are_renewed_while_a_job_runs(api):
    queue = api.queue(visibility_timeout=1)
    worker = queue.worker(worker_id="me", **FAST)  # It also runs handlers that are added later.

    @queue.handler
    def run(order: Order) -> None:
        until(lambda: len(api.renewals) >= 2, "two renewals")

    publish(queue, "x")
    assert worker.run_burst().succeeded == 1
    assert {one["worker_id"] for one in api.renewals} == {"me"}
    assert {one["visibility_timeout"] for one in api.renewals} == {1}


@pytest.mark.parametrize(
    "fault", [says(401, {"error": "unauthorized"}), says(404, {"error": "no queue"})]
)
def test_a_refused_worker_raises_at_once(api, fault):
    worker = api.queue().worker(**FAST)
    for run in (worker.run, worker.run_burst):
        api.faults.append(fault)
        with pytest.raises(ConfigurationError, match=r"secret|no queue"):
            run()
    assert len(api.seen) == 2


# -- outages ---------------------------------------------------------------------------


@pytest.mark.parametrize("fault", [silent, says(502, b"")])
def test_outcomes_are_sent_again_after_an_outage(api, queue, fault, caplog):
    @queue.handler
    def run(order: Order) -> None:
        if order.what == "first":
            api.faults.extend([fault] * 4)

    publish(queue, "first", "second")
    with caplog.at_level(logging.INFO, "vtrr_django.worker"):
        run_ = Running(queue.worker(**FAST))
        until(lambda: len(api.outcomes) == 2, "both jobs to end")
        run_.worker.stop()
        summary = run_.end()
    assert (summary.succeeded, summary.lost) == (2, 0)
    assert any(record.levelno >= logging.WARNING for record in caplog.records)
    assert not any(record.exc_info for record in caplog.records)


# -- waiting ---------------------------------------------------------------------------


def test_an_idle_worker_waits_at_the_server(api, queue):
    api.faults.append(unsent)  # it waits for the server, too
    run = Running(queue.worker(wait=1.5, **FAST))
    until(lambda: len(api.waits()) >= 3, "claims")
    run.worker.stop()
    run.end()
    assert set(api.waits()) == {1.5}
    assert queue.wait == 0.0


@pytest.mark.parametrize("how", ["burst", "run_burst"])
def test_a_burst_does_not_wait(api, queue, how):
    if how == "burst":
        queue.worker(burst=True, **FAST).run()
    else:
        worker = queue.worker(**FAST)
        worker.run_burst()
    assert set(api.waits()) == {0.0}


def test_a_worker_asks_again_when_the_server_says(api, monkeypatch):
    queue, pauses, clock = api.queue(), [], Clock()
    clock.sleep = pauses.append
    for module in (leases, transport):
        monkeypatch.setattr(module, "time", clock)
    queue.wait = 2.0
    api.faults.append(says(200, {"jobs": [], "retry_after": 1}))
    for _ in range(2):
        assert finish_and_lease(queue, [], 1, worker_id="w") == ([], [])
    assert pauses == [1]
    assert len(api.seen) == 2  # later, but not instead

    api.faults.append(says(200, {"jobs": [], "retry_after": 30}))
    for _ in range(5):
        finish_and_lease(queue, [], 1, worker_id="w")
    assert pauses[1:] == [2.0] * 4  # no longer than it would have waited
    assert len(api.seen) == 3
    queue.wait = 0.0  # a burst
    finish_and_lease(queue, [], 1, worker_id="w")
    assert len(api.seen) == 4


@pytest.mark.parametrize("said", [None, "5", True, -1, [], float("1e300")])
def test_an_invalid_retry_after_is_ignored(said):
    assert ResponseBody({"retry_after": said}, "").retry_after() == (60.0 if said == 1e300 else 0.0)
    assert ResponseBody({}, "").retry_after() == 0.0


def test_a_worker_of_several_queues_does_not_wait(api):
    from vtrr_django.worker import Worker

    run = Running(Worker([api.queue("a"), api.queue("b")], **FAST))
    until(lambda: {one.path for one in api.seen} == {"/a/claim", "/b/claim"}, "both")
    run.worker.stop()
    run.end()
    assert set(api.waits()) == {0.0}


@pytest.mark.parametrize("wait", [-1, 20.5, "2", None])
def test_an_invalid_wait_is_refused(api, wait):
    with pytest.raises(ConfigurationError, match="wait"):
        api.queue().worker(wait=wait)
