"""The ``runtime`` and ``weight`` of ``job_finished`` and ``job_retried``."""

import pytest

from tests.clock import Clock
from tests.engine_calls import lease_from
from vtrr_django import Snooze
from vtrr_django.models import CompletedJob
from vtrr_django.queues.stats import recorder
from vtrr_django.signals import job_finished, job_retried

pytestmark = pytest.mark.stores("sqlite")

JOB = {"task": "t", "partition_key": "acme", "weight": 3}


def usage(receiver):
    names = ("task_name", "partition_key", "weight", "runtime")
    return [tuple(call.kwargs[name] for name in names) for call in receiver.call_args_list]


@pytest.mark.parametrize("atomic", [False, True])
def test_a_worker_reports_each_attempt(make_queue, listen, atomic):
    queue = make_queue()
    finished, retried = listen(job_finished, queue), listen(job_retried, queue)

    @queue.task(atomic=atomic)
    def work(self):
        if not retried.called:
            raise Snooze

    work.enqueue(partition_key="acme", weight=3)
    queue.worker().run_burst()
    runtime = CompletedJob.objects.get(queue=queue.name).runtime
    assert usage(finished) == [(work.name, "acme", 3, runtime)]
    [(*job, snoozed_after)] = usage(retried)
    assert (job, type(snoozed_after)) == ([work.name, "acme", 3], float)


def test_the_run_time_defaults_to_the_age_of_the_lease(make_queue, listen, monkeypatch):
    queue = make_queue()
    finished, retried = listen(job_finished, queue), listen(job_retried, queue)
    monkeypatch.setattr(recorder, "time", clock := Clock())
    queue.put_all([JOB] * 3)
    first, second, third = queue.lease(3)
    clock.sleep(7)
    queue.renew(first)
    queue.ack(first)
    queue.fail(second, "reason", runtime=0)
    queue.release(third)
    assert usage(finished) == [("t", "acme", 3, 7), ("t", "acme", 3, 0)]
    assert usage(retried) == [("t", "acme", 3, None)]


@pytest.mark.stores("sqlite", "redis")
def test_a_job_that_another_process_leased_is_reported(make_queue, listen):
    queue = make_queue()
    finished = listen(job_finished, queue)
    queue.put_all([JOB] * 2)
    first, second = lease_from(queue.engine, 2, worker_id="other", lease_seconds=60)
    queue.ack(first, runtime=2)
    queue.ack(second)
    assert usage(finished) == [("t", "acme", 3, 2), ("t", "acme", 3, None)]
