"""Celery logs, stores and sends the exception of a trigger, so it never receives a huge one."""

import logging

import pytest
from celery.app.trace import build_tracer
from celery.exceptions import Reject

from vtrr_django.contrib.celery.broker import KIND, TRIGGER

pytestmark = pytest.mark.stores("sqlite")

HUGE = "start " + "x" * 1_000_000


@pytest.mark.extended
@pytest.mark.parametrize(
    ("error", "options", "state"),
    [
        pytest.param(ValueError(HUGE), {}, "FAILURE", id="failure"),
        pytest.param(UnicodeEncodeError("ascii", HUGE, 0, 1, "start"), {}, "FAILURE", id="repr"),
        pytest.param(Reject(HUGE), {}, "FAILURE", id="reject"),
        pytest.param(ValueError(HUGE), {"autoretry_for": (ValueError,)}, "RETRY", id="retry"),
    ],
)
def test_celery_receives_a_short_exception(app, make_queue, caplog, error, options, state):
    caplog.set_level(logging.INFO)
    queue = make_queue(CELERY_QUEUE="errors", RETRY=None)

    @queue.task(**options)
    def job(self):
        raise error

    job.enqueue(partition_key="a")
    trace = build_tracer(job.name, app.tasks[job.name], app=app)
    result = trace("trigger", (), {}, {"id": "trigger", KIND: TRIGGER})
    assert len(caplog.text) < 200_000
    assert "start" in caplog.text
    assert result.info.state == state
    assert len(result.retval.traceback) < 100_000
