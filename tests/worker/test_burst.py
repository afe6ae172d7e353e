"""A burst and run_jobs() also run the jobs that signal receivers enqueue."""

import threading

import pytest
from django.db import transaction

from tests.engine_calls import lease_from
from tests.worker.fakes import MemorySource, Running, burst, tune, wait_until
from vtrr_django import Snooze, get_queue, signals
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.testing import run_jobs
from vtrr_django.worker import Worker

RUNNERS = {
    "burst": lambda queue: queue.worker(poll_interval=1000).run_burst(),
    "run_jobs": run_jobs,
}


@pytest.fixture
def once():
    """A function that connects a receiver for the next signal only."""
    connected = []

    def once(signal, action):
        def receiver(**details):
            signal.disconnect(receiver)
            action()

        connected.append((signal, receiver))
        signal.connect(receiver)

    yield once
    for signal, receiver in connected:
        signal.disconnect(receiver)


def snooze_or_return(self, snooze=False):
    if snooze:
        raise Snooze(60)


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
@pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")
@pytest.mark.parametrize("runner", RUNNERS)
@pytest.mark.parametrize("signal", ["job_finished", "job_retried"])
def test_a_receiver_enqueues_after_the_last_job(make_queue, once, runner, signal):
    queue = make_queue()
    task = queue.task(snooze_or_return)
    once(getattr(signals, signal), lambda: task.enqueue(partition_key="b"))
    task.enqueue(signal == "job_retried", partition_key="a")
    assert RUNNERS[runner](queue).jobs == 2


@pytest.mark.parametrize("signal", ["job_finished", "job_reclaimed"])
def test_run_jobs_runs_the_on_commit_callbacks_of_receivers(
    isolated_queues, settings, once, signal
):
    settings.VTRR = {"QUEUES": {signal: {"MAX_TIMEOUTS": 1}}}
    queue = get_queue(signal)
    task, enqueued = queue.task(snooze_or_return), []
    once(
        getattr(signals, signal),
        lambda: transaction.on_commit(lambda: enqueued.append(task.enqueue(partition_key="b"))),
    )
    task.enqueue(partition_key="a")
    if signal == "job_reclaimed":
        lease_from(queue.engine, 1, worker_id="dead", lease_seconds=0)
    run_jobs(queue)
    assert [queue.find(job_id).status for job_id in enqueued] == ["completed"]


def with_task(name="memory", **config):
    source = MemorySource(name, **config)
    source.task(lambda context: None)
    return source


def after_each_call(source, receiver):
    """Call ``receiver(outcomes)`` where a local queue or an HTTP server sends its signals."""
    exchange = source.exchange

    def call(request):
        reply = exchange(request)
        receiver(request.outcomes)
        return reply

    source.exchange = call


def test_a_poll_that_reclaims_enqueues_on_a_queue_that_was_already_empty():
    first, second = with_task("first"), with_task("second")
    after_each_call(second, lambda outcomes: len(second.calls) == 1 and first.put())
    assert burst(first, second, poll_interval=1000).succeeded == 1


def test_a_receiver_enqueues_after_an_outcome_was_saved_late(monkeypatch):
    tune(monkeypatch, first_pause=0.001, problem_pause=0.05)
    source = with_task()
    first, failures = source.put(), [ValueError(), ValueError(), StoreUnavailable()]
    finish = source._finish

    def fail_at_first(outcome):
        if failures:
            raise failures.pop()
        return finish(outcome)

    source._finish = fail_at_first
    after_each_call(source, lambda outcomes: [source.put() for o in outcomes if o.job_id == first])
    assert burst(source, backoff_interval=0.005).succeeded == 2


FAST = {"burst": True, "poll_interval": 0.005, "backoff_interval": 0.005}


def test_a_burst_waits_for_a_receiver_in_the_maintenance_thread():
    source = MemorySource(reclaim_interval=0.01)
    reclaiming, go = threading.Event(), threading.Event()
    source.task(lambda context: reclaiming.wait(60))

    def reclaim():
        if not source.started or reclaiming.is_set():
            return 0
        reclaiming.set()
        go.wait(60)
        source.put()
        return 1

    source.reclaim = reclaim
    source.put()
    run = Running(Worker([source], **FAST))
    wait_until(lambda: source.completed)
    wait_until(lambda: run.worker._supervisor.fetcher.stopping or len(source.calls) > 8)
    go.set()
    assert run.end().succeeded == 2


@pytest.mark.extended
def test_a_burst_waits_for_a_receiver_in_the_lease_renewer(monkeypatch):
    tune(monkeypatch, prefetch_seconds=0.5)
    source, saving, go = with_task(), threading.Event(), threading.Event()
    source.task(lambda context: saving.wait(60), name="slow")

    def receiver(outcomes):
        if "renewer" in threading.current_thread().name:
            saving.set()
            go.wait(60)
            source.put()

    after_each_call(source, receiver)
    for name in ("task", "task", "slow"):  # The second batch has two jobs.
        source.put(task=name)
    run = Running(Worker([source], **FAST))
    wait_until(lambda: source.completed == 3)
    wait_until(lambda: run.worker._supervisor.fetcher.stopping or len(source.calls) > 12)
    go.set()
    assert run.end().succeeded == 4
