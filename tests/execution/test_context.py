from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.errors import invalid
from tests.execution.test_run import run_one
from tests.worker.fakes import FakeTask, MemorySource
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.exceptions import Retry
from vtrr_django.worker import MaxRetriesExceeded, TaskContext


def context_of(*args: Any, **fields: Any) -> TaskContext:
    source = MemorySource()
    source.put(*args, **fields)
    task = FakeTask(lambda context: None, time_limit=9, soft_time_limit=5, max_retries=3)
    return TaskContext(task, source.ready[0], "worker-1")


def test_request_tells_about_the_run():
    context = context_of(1, "b", kwargs={"c": 3}, delivery_count=2, timeouts=1, id="x")
    request = context.request
    assert (context.name, context.max_retries, context.default_retry_delay) == ("task", 3, 180)
    assert (request.id, request.task, request.hostname) == ("x", "task", "worker-1")
    assert (request.args, request.kwargs) == ([1, "b"], {"c": 3})
    assert (request.retries, request.vtrr_timeouts) == (2, 1)
    assert request.timelimit == (9, 5)
    assert request.vtrr_job is context.job
    assert request.is_eager is request.called_directly is False
    assert request.get("retries") == 2
    assert request.get("unheard", "of") == "of"
    assert context.request is request


@pytest.mark.parametrize(
    ("options", "delay"),
    [
        ({}, 180),
        ({"countdown": 4}, 4),
        ({"countdown": -4}, 0),
        ({"eta": datetime(2020, 1, 1, tzinfo=UTC)}, 0),
    ],
)
def test_retry_raises_with_its_delay(options, delay):
    with pytest.raises(Retry) as info:
        context_of().retry(**options)
    assert info.value.delay == delay


@pytest.mark.parametrize("zone", [UTC, None])
def test_retry_at_a_moment(zone):
    eta = (datetime.now(UTC) + timedelta(hours=1)).replace(tzinfo=zone)
    with pytest.raises(Retry) as info:
        context_of().retry(eta=eta)
    assert 3500 < info.value.delay <= 3600


def test_retry_accepts_the_jobs_own_arguments():
    context = context_of(1, kwargs={"a": 2})
    with pytest.raises(Retry):
        context.retry(args=(1,), kwargs={"a": 2})


@pytest.mark.parametrize("change", [{"args": [2]}, {"kwargs": {"a": 3}}, {"args": []}])
def test_retry_refuses_other_arguments(change):
    with invalid(f"retry.{next(iter(change))}"):
        context_of(1, kwargs={"a": 2}).retry(**change)


def test_max_retries_of_the_call_counts_more():
    with pytest.raises(Retry):
        context_of(delivery_count=3).retry(max_retries=4)
    with pytest.raises(MaxRetriesExceeded):
        context_of(delivery_count=1).retry(max_retries=1)


def test_retry_that_is_returned_counts_when_the_job_returns():
    def job(self: TaskContext) -> str:
        self.retry(countdown=8, throw=False)
        return "done"

    outcome, _ = run_one(job, retry_delay=1.0)
    assert (outcome.kind, outcome.delay) == (OutcomeKind.RETRY, 8)


@pytest.mark.parametrize(
    ("exc", "error_class", "reason"),
    [
        (None, "vtrr_django.worker.context.MaxRetriesExceeded", "max_retries"),
        (OSError("disk"), "builtins.OSError", "disk"),
    ],
)
def test_a_job_without_retries_left_fails_whatever_the_policy(exc, error_class, reason):
    outcome, _ = run_one(lambda self: self.retry(exc=exc), retry_delay=1.0, delivery_count=3)
    assert (outcome.kind, outcome.error_class) == (OutcomeKind.FAIL, error_class)
    assert reason in outcome.reason
