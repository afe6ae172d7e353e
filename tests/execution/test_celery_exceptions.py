"""Code that was written for Celery has the same outcomes under both runners."""

import pickle
import sys
import uuid

import celery
import pytest
from celery.exceptions import Ignore, MaxRetriesExceededError, Reject, Retry
from django.contrib.auth.models import Group

from tests.races.waiting import until
from vtrr_django import SoftTimeLimitExceeded, exceptions, get_queue
from vtrr_django.execution.context import retry_after
from vtrr_django.testing import run_jobs


@pytest.fixture(params=[None, "fair"], ids=["vtrr_worker", "celery"])
def queue(request, isolated_queues, settings):
    name = uuid.uuid4().hex
    settings.VTRR = {"QUEUES": {name: {"CELERY_QUEUE": request.param, "RETRY": None}}}
    with celery.Celery(broker="memory://"):
        yield get_queue(name)


def run(queue, function, **options):
    """Run a function until its job ends. Return the job and the summary."""
    task = queue.task(function, name=f"task.{queue.name}", max_retries=2, **options)
    job_id = task.enqueue(partition_key="a")
    summary = run_jobs(queue, skip_delays=True, max_jobs=5)
    return queue.find(job_id), summary


def test_the_handler_for_no_retries_left_runs(queue):
    def work(self):
        try:
            self.retry(countdown=1, queue="slow", priority=3, expires=60)
        except MaxRetriesExceededError as error:
            return isinstance(error, self.MaxRetriesExceededError)

    job, summary = run(queue, work, store_result=True)
    assert (job.result, summary.retried) == (True, 2)


def test_a_retry_is_celerys_retry_and_happens_even_if_it_is_caught(queue):
    caught = []

    def work(self):
        try:
            if self.request.retries < 2:
                self.retry(countdown=1)
        except Retry:
            caught.append(self.request.retries)
            if self.request.retries:
                raise ValueError("This doesn't cancel the retry either.") from None

    job, summary = run(queue, work)
    assert (job.status, summary.retried, caught) == ("completed", 2, [0, 1])


@pytest.mark.extended
@pytest.mark.parametrize(
    ("error", "status", "retried", "snoozed"),
    [
        (Ignore(), "completed", 0, 0),
        (Reject("no"), "failed", 0, 0),
        (Reject("later", requeue=True), "waiting", 0, 5),
        (Retry(when=5), "failed", 2, 0),
    ],
)
def test_control_exceptions_are_not_errors_to_retry(queue, error, status, retried, snoozed):
    def work(self):
        raise error

    job, summary = run(queue, work, autoretry_for=[Exception], retry_kwargs={"max_retries": 1})
    assert (job.status, summary.retried, summary.snoozed) == (status, retried, snoozed)


def test_ignore_commits_an_atomic_job(queue):
    def work(self):
        Group.objects.create(name="kept")
        raise Ignore

    job, _ = run(queue, work, atomic=True)
    assert (job.status, Group.objects.get().name) == ("completed", "kept")


@pytest.mark.stores("sqlite")
def test_a_handler_for_celerys_soft_time_limit_runs_under_our_worker(make_queue):
    queue, caught = make_queue(RETRY=None), []

    @queue.task(soft_time_limit=0.01)
    def work(self):
        try:
            until(lambda: False, "the soft limit")
        except celery.exceptions.SoftTimeLimitExceeded as error:
            caught.append(isinstance(error, SoftTimeLimitExceeded))
            raise

    job_id = work.enqueue(partition_key="a")
    queue.worker().run_burst()
    assert caught == [True]
    assert queue.find(job_id).error_class == "vtrr_django.exceptions.SoftTimeLimitExceeded"


def test_a_retry_can_be_pickled_and_needs_no_celery(monkeypatch):
    copy = pickle.loads(pickle.dumps(retry_after(5, KeyError("k"))))  # noqa: S301
    assert (copy.delay, repr(copy.exc)) == (5, "KeyError('k')")
    monkeypatch.delitem(sys.modules, "celery.exceptions")
    assert type(retry_after(5)) is exceptions.Retry
