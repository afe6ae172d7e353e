"""Without ``USE_TZ``, a naive datetime is in ``TIME_ZONE``."""

import uuid
from datetime import UTC, datetime, timedelta
from unittest import mock

import celery
import pytest
from django.utils import timezone

from tests.backend import tasks
from tests.backend.helpers import on
from tests.errors import invalid
from vtrr_django import get_queue
from vtrr_django.models import Job
from vtrr_django.testing import run_jobs

HOUR = timedelta(hours=1)
HOUR_OR_SO = pytest.approx(HOUR, abs=timedelta(minutes=10))


@pytest.fixture(autouse=True, params=["America/Chicago", "Asia/Tokyo"])
def _local_times(request, settings):
    settings.USE_TZ, settings.TIME_ZONE = False, request.param


@pytest.fixture(params=[None, True], ids=["vtrr_worker", "Celery"])
def queue(request, transactional_db, settings):
    name = uuid.uuid4().hex
    with celery.Celery(broker="memory://"):
        settings.VTRR = {"QUEUES": {name: {"CELERY_QUEUE": request.param}}}
        yield get_queue(name)


def in_an_hour():
    return timezone.make_naive(datetime.now(UTC) + HOUR, timezone.get_default_timezone())


def delay_of(queue):
    [job] = queue.jobs("scheduled").jobs
    return job.ready_at - datetime.now(UTC)


def test_a_retry_waits_for_its_eta(queue, isolated_queues):
    queue.task(lambda self: self.retry(eta=in_an_hour())).enqueue(partition_key="a")
    assert run_jobs(queue).retried == 1
    assert delay_of(queue) == HOUR_OR_SO


@pytest.mark.parametrize("active_zone", [None, "Europe/Berlin"])
def test_scheduled_at_ignores_the_active_time_zone(queue, active_zone):
    with timezone.override(active_zone):
        when = in_an_hour()
        queue.task(lambda self: None).enqueue(partition_key="a", scheduled_at=when)
        assert Job.objects.filter(scheduled_at=when).count() == 1
    assert delay_of(queue) == HOUR_OR_SO


def test_scheduled_at_refuses_it_with_use_tz(queue, settings):
    settings.USE_TZ = True
    with invalid("scheduled_at"):
        queue.task(lambda self: None).enqueue(partition_key="a", scheduled_at=in_an_hour())


def test_a_celery_message_gets_aware_times(transactional_db, settings):
    name, when = uuid.uuid4().hex, in_an_hour()
    with celery.Celery(broker="memory://") as app:
        settings.VTRR = {"QUEUES": {name: {"CELERY_QUEUE": True}}}
        task = get_queue(name).task(name=name)(lambda self: None)
        with mock.patch.object(app, "send_task") as send:
            app.tasks[task.name].apply_async(eta=when, expires=when)
    assert send.call_args.kwargs["eta"] == send.call_args.kwargs["expires"] == when.astimezone()


@pytest.mark.stores("sqlite")
@pytest.mark.parametrize("days", [0, 120, 240])  # Chicago's clocks change within one of these.
def test_run_after_counts_elapsed_time(make_queue, settings, days):
    queue = make_queue()
    settings.TASKS = {"default": tasks.FAIR | {"QUEUES": []}}
    on(queue, tasks.echo, run_after=timedelta(days=days) + HOUR).enqueue()
    assert delay_of(queue) - timedelta(days=days) == HOUR_OR_SO
