"""``autoretry_for`` only applies to a full backlog if the job cannot wait for room."""

import pytest
from celery import Task
from celery.app.trace import build_tracer

from vtrr_django.contrib.celery.broker import KIND, TRIGGER

pytestmark = pytest.mark.stores("sqlite")


class Retrying(Task):
    autoretry_for = (Exception,)


@pytest.mark.parametrize("options", [{"autoretry_for": (Exception,)}, {"base": Retrying}])
@pytest.mark.parametrize(("calls", "code"), [([2], "backlog_full"), ([1, 2], "retry"), ([4], None)])
def test_autoretry_for(app, make_queue, options, calls, code):
    queue = make_queue(CELERY_QUEUE="room", RETRY=None, PARTITION_BACKLOG=3)

    @queue.task(**options)
    def job(self):
        for count in calls:
            job.queue("b", [{"delay": 600}] * count)

    job.queue("b", [{"delay": 600}] * 2)
    job_id = job.enqueue(partition_key="a")
    trace = build_tracer(job.name, app.tasks[job.name], app=app)
    trace("trigger", (), {}, {"id": "trigger", KIND: TRIGGER})
    found = queue.find(job_id)
    assert found.delivery_count == (code == "retry")
    assert code in queue.explain(job_id).codes if code else found.status == "failed"
