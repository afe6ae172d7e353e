"""Without a RETRY setting, a task's options decide its retries equally under every runner."""

import pytest
from celery import Task, current_app

from tests.backend import tasks as django_tasks
from tests.contrib.celery.triggers.conftest import app  # noqa: F401 - a fixture
from tests.contrib.celery.triggers.consumers import stop_consumers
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
        ({"autoretry_for": [OSError], "retry_kwargs": {"max_retries": 1}}, 3),
        ({"autoretry_for": [LookupError], "retry_kwargs": {"max_retries": 1}}, 1),
    ],
)
def test_the_options_of_a_task(queue, options, retries):
    task = queue.task(name=queue.name, **options)(fail)
    assert retries_of(queue, task.enqueue(partition_key="a")) == retries


def test_the_limit_of_a_manual_retry_is_final(queue):
    task = queue.task(name=queue.name)(lambda self: self.retry(exc=OSError(), max_retries=1))
    assert retries_of(queue, task.enqueue(partition_key="a")) == 1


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
    ],
)
def test_the_options_of_a_base_class(queue, attributes, options, retries):
    base = type("Base", (type("Parent", (Task,), attributes),), {})
    task = queue.task(name=queue.name, base=base, **options)(fail)
    assert retries_of(queue, task.enqueue(partition_key="a")) == retries
