"""Without a RETRY setting, a task's options decide its retries equally under every runner."""

import pytest
from celery import Task, current_app

from tests.backend import tasks as django_tasks
from tests.contrib.celery.triggers.conftest import app  # noqa: F401 - a fixture
from tests.contrib.celery.triggers.consumers import stop_consumers
from tests.races.roles import Note
from vtrr_django import RetryPolicy, Snooze
from vtrr_django.testing import isolate_queues, run_jobs

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.stores("sqlite")]

CELERY = ["celery", "eager"]


@pytest.fixture(params=["worker", *CELERY])
def queue(request, app, make_queue):  # noqa: F811
    queue = make_queue(CELERY_QUEUE=request.param in CELERY)
    if request.param == "eager":
        app.conf.task_always_eager = True
        yield queue
        stop_consumers()
    else:
        with isolate_queues():
            yield queue


def retries_of(queue, job_id):
    if not current_app.conf.task_always_eager:
        run_jobs(queue, skip_delays=True)
    job = queue.find(job_id)
    assert job.status == "failed"
    return job.delivery_count


def fail(self):
    raise LookupError


@pytest.mark.parametrize(
    ("options", "retries"),
    [
        ({}, 3),
        ({"max_retries": 5}, 5),
        ({"max_retries": 0}, 0),
        ({"max_retries": None}, 3),
        ({"autoretry_for": [OSError], "max_retries": 20}, 0),
        ({"autoretry_for": [Exception], "dont_autoretry_for": [LookupError]}, 0),
        ({"dont_autoretry_for": [LookupError]}, 0),
        ({"dont_autoretry_for": [OSError]}, 3),
        ({"autoretry_for": [LookupError], "retry_kwargs": {"max_retries": 1}}, 1),
    ],
)
def test_the_options_of_a_task(queue, options, retries):
    task = queue.task(name=queue.name, **options)(fail)
    assert retries_of(queue, task.enqueue(partition_key="a")) == retries


def test_the_limit_of_a_manual_retry_is_final(queue):
    task = queue.task(name=queue.name)(lambda self: self.retry(exc=OSError(), max_retries=1))
    assert retries_of(queue, task.enqueue(partition_key="a")) == 1


@pytest.mark.parametrize(("listed", "retries"), [(OSError, 0), (LookupError, 3)])
def test_a_handlers_policy_only_applies_to_the_listed_errors(queue, listed, retries):
    @queue.handler(autoretry_for=[listed], policy=RetryPolicy(max_retries=3))
    def read(message: Note):
        raise LookupError

    assert retries_of(queue, queue.publish(Note())) == retries


def test_a_task_that_lists_its_errors_can_still_snooze_and_retry(queue):
    ends = [Snooze(0)]

    @queue.task(name=queue.name, autoretry_for=[OSError])
    def poll(self):
        raise ends.pop() if ends else LookupError() if self.request.retries else self.retry()

    job_id = poll.enqueue(partition_key="a")
    if current_app.conf.task_always_eager:
        queue.dispatcher.dispatch(1)
    assert retries_of(queue, job_id) == 1


def test_the_requests_id_is_the_jobs_in_every_attempt(queue):
    ids = []

    @queue.task(name=queue.name, max_retries=2)
    def pay(self):
        ids.append(self.request.id)
        raise self.retry() if ids[1:] else OSError

    job_id = pay.enqueue(partition_key="a")
    assert (retries_of(queue, job_id), ids) == (2, [job_id] * 3)


def test_a_django_task(queue, settings):
    settings.TASKS = {"default": django_tasks.FAIR}
    result = django_tasks.misbehave.using(queue_name=queue.name).enqueue("raise")
    if not current_app.conf.task_always_eager:
        run_jobs(queue, skip_delays=True)
    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 4)


@pytest.mark.parametrize("queue", CELERY, indirect=True)
@pytest.mark.parametrize(
    ("attributes", "options", "retries"),
    [
        ({}, {}, 3),
        ({"max_retries": 0}, {}, 0),
        ({"max_retries": 5}, {}, 5),
        ({"max_retries": 5}, {"max_retries": 1}, 1),
        ({"autoretry_for": (Exception,), "dont_autoretry_for": (LookupError,)}, {}, 0),
        ({"autoretry_for": (OSError,)}, {}, 0),
        ({"autoretry_for": (OSError,)}, {"autoretry_for": [LookupError]}, 3),
        ({"dont_autoretry_for": (LookupError,)}, {}, 0),
    ],
)
def test_the_options_of_a_base_class(queue, attributes, options, retries):
    base = type("Base", (type("Parent", (Task,), attributes),), {})
    task = queue.task(name=queue.name, base=base, **options)(fail)
    assert retries_of(queue, task.enqueue(partition_key="a")) == retries
