"""A stop is not a failure."""

import logging
from contextlib import contextmanager

import pytest

from tests.contract.stores import every_store
from tests.management.manage import call
from vtrr_django import Propagator, current_job
from vtrr_django.domain.job import LEASE_TIMEOUT, Outcome, OutcomeKind
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.queues.stats.reader import count_history
from vtrr_django.signals import job_finished, job_reclaimed
from vtrr_django.testing import run_jobs

pytestmark = [
    pytest.mark.stores("sqlite"),
    pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning"),
]


@pytest.fixture
def queue(make_queue):
    return make_queue()


def enqueue_stopping(queue, error=None):
    def work(self):
        queue.stop(current_job().id)
        if error:
            raise error
        self.progress(1)

    return queue.task(name="task")(work).enqueue(partition_key="a")


def statuses(finished):
    return [(one.kwargs["status"], one.kwargs["error_class"]) for one in finished.call_args_list]


def failure_counts(queue):
    queue.measure()
    figures = queue.figures
    return {
        figures.totals().counts["failed"],
        sum(task.failed for task in figures.tasks().values()),
        figures.tenants()["a"].failed,
        queue.stats()["failed"],
        count_history(figures.store, [queue.name])[queue.name].failed,
    }


def errors(caplog):
    return [one.getMessage() for one in caplog.records if one.levelno >= logging.ERROR]


@every_store
def test_a_stopped_job_is_listed_but_not_counted(store, queue, listen, caplog):
    finished, job_id = listen(job_finished, queue), enqueue_stopping(queue)
    summary = run_jobs(queue)

    assert (summary.jobs, summary.stopped, summary.failed) == (1, 1, 0)
    assert statuses(finished) == [("stopped", STOPPED)]
    assert (failure_counts(queue), errors(caplog)) == ({0}, [])
    assert queue.figures.tenants()["a"].worker_seconds > 0
    assert '"failed": 0' in call("vtrr_stats", "--json")
    job = queue.find(job_id)
    assert (job.status, job.stopped, queue.requeue(job_id)) == ("failed", True, [job_id])

    queue.fail(queue.lease(1)[0], "broken")
    assert (statuses(finished)[1:], failure_counts(queue)) == ([("failed", "")], {1})


def test_the_error_class_is_enough_as_in_a_remote_workers_outcome(queue, listen):
    finished, _ = listen(job_finished, queue), enqueue_stopping(queue)
    [job] = queue.lease(1)
    fields = {"job_id": job.id, "token": job.token, "error_class": STOPPED}
    queue.finish([Outcome(kind=OutcomeKind.FAIL, **fields)])
    assert (statuses(finished), failure_counts(queue)) == ([("stopped", STOPPED)], {0})


@every_store
@pytest.mark.parametrize("max_timeouts", [1, 2])
def test_a_stopped_job_whose_lease_expires(store, make_queue, listen, caplog, max_timeouts):
    queue = make_queue(MAX_TIMEOUTS=max_timeouts)
    finished, reclaimed = listen(job_finished, queue), listen(job_reclaimed, queue)
    job_id = enqueue_stopping(queue)
    queue.lease(1, "dead")
    queue.stop(job_id)
    store.lapse(queue.name, "dead")
    queue.reclaim()
    run_jobs(queue)

    assert (statuses(finished), queue.find(job_id).stopped) == ([("stopped", STOPPED)], True)
    assert reclaimed.call_args.kwargs["stopped"] == (max_timeouts == 1)
    assert (failure_counts(queue), errors(caplog)) == ({0}, [])


@every_store
def test_an_earlier_stop_does_not_excuse_a_requeued_job(store, make_queue, listen):
    queue = make_queue(MAX_TIMEOUTS=1)
    job_id = enqueue_stopping(queue)
    run_jobs(queue)
    queue.requeue(job_id)
    finished = listen(job_finished, queue)
    queue.lease(1, "dead")
    store.lapse(queue.name, "dead")
    queue.reclaim()
    assert (statuses(finished), failure_counts(queue)) == ([("failed", LEASE_TIMEOUT)], {1})


@pytest.mark.parametrize("error", [None, OSError("closed")])
def test_a_propagator_such_as_a_span_gets_no_error(queue, settings, error):
    left = []

    class Span(Propagator):
        name = "span"

        @contextmanager
        def restore(self, value):
            yield
            left.append("without an error")

    settings.VTRR = settings.VTRR | {"CONTEXT": [Span()]}
    enqueue_stopping(queue, error)
    assert (run_jobs(queue).stopped, left) == (1, ["without an error"])
