"""``@fair_task``, a task's own retries and time limits, and batches on other backends."""

from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

from tests.backend import tasks
from tests.backend.helpers import get_result, on, work
from tests.backend.tasks import framework
from tests.queues.batches.helpers import counts, summary
from vtrr_django import ConfigurationError, tenant
from vtrr_django.backend import fair_task, using
from vtrr_django.backend.task import with_options
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")

DUMMY = {"BACKEND": f"{framework.package}.backends.dummy.DummyBackend", "QUEUES": []}


def immediate(queue, task):
    return on(queue, task, backend="immediate")


def test_the_decorator_works_with_any_backend(settings):
    settings.TASKS = {"default": tasks.IMMEDIATE}
    task = fair_task(max_retries=5, time_limit=timedelta(minutes=1), priority=3)(tasks.undecorated)
    assert (task.max_retries, task.time_limit, task.priority) == (5, 60, 3)
    with tenant(7):
        results = [task.enqueue(), async_to_sync(fair_task(tasks.undecorated).aenqueue)()]
    assert [(one.status, one.task.partition_key) for one in results] == [("SUCCESSFUL", "7")] * 2


@pytest.mark.parametrize(
    "options",
    [{"max_retries": -1}, {"time_limit": "1m"}, {"time_limit": 5, "soft_time_limit": 5}],
)
def test_invalid_values_are_refused(options):
    with pytest.raises(framework.InvalidTask, match=list(options)[-1]):
        fair_task(**options)(tasks.undecorated)


def test_an_unknown_option_lists_the_valid_ones():
    with pytest.raises(TypeError, match=r"retries\. .* max_retries"):
        fair_task(retries=3)(tasks.undecorated)


def test_retries_need_no_policy_on_the_queue(queue):
    result = on(queue, tasks.misbehave, max_retries=2).enqueue("raise")
    run_jobs(queue, skip_delays=True)
    result.refresh()
    assert (result.status, result.attempts, result.task.max_retries) == ("FAILED", 3, 2)


def test_a_deployment_changes_the_options_that_were_declared(queue, monkeypatch):
    declared, own = (
        on(queue, tasks.stubborn, **one).enqueue(9) for one in ({}, {"max_retries": 1})
    )
    monkeypatch.setattr(tasks, "stubborn", with_options(tasks.stubborn, max_retries=0))
    run_jobs(queue, skip_delays=True)
    assert [get_result(one.id).attempts for one in (declared, own)] == [1, 2]


def test_a_limit_replaces_those_of_the_queue(make_queue):
    queue = make_queue(SOFT_TIME_LIMIT=0.01, RETRY=None)
    result = on(queue, tasks.misbehave, time_limit=60).enqueue("large", after=0.2)
    work(queue, result)
    assert result.status == "SUCCESSFUL"


def test_a_limit_beyond_a_lease_that_is_not_renewed_is_refused(make_queue):
    queue = make_queue(HEARTBEAT=False, LEASE_SECONDS=60, SOFT_TIME_LIMIT=10, TIME_LIMIT=20)
    with pytest.raises(ConfigurationError, match="HEARTBEAT"):
        on(queue, tasks.echo, soft_time_limit=50, time_limit=60).enqueue()
    on(queue, tasks.echo, soft_time_limit=50, time_limit=55).enqueue()
    assert queue.depth().ready == 1


@pytest.mark.stores("sqlite", "redis")
def test_an_immediate_batch_calls_back_when_its_block_ends(queue):
    then = immediate(queue, tasks.record)
    with transaction.atomic():  # As in a TestCase, which never commits.
        with queue.batch(then=then, partition_key="acme", name="Import") as batch:
            immediate(queue, tasks.misbehave).enqueue("raise")
            immediate(queue, tasks.fan_out).enqueue(queue.name)
            assert tasks.calls == [("child",), ("member",)]
        assert tasks.calls[2:] == [("acme", summary(batch.id, completed=2, failed=1))]
    assert counts(queue, batch.id) == tasks.calls[2][1]
    assert queue.find_batch(batch.id).finished_at is not None
    assert (work(queue).jobs, len(tasks.calls)) == (0, 3)


@pytest.mark.parametrize("backend", [immediate, on])
def test_a_callback_gets_its_keyword_arguments(queue, backend):
    kwargs = {"pages": [1]}
    with queue.batch(then=backend(queue, tasks.record), kwargs=kwargs, partition_key="a") as batch:
        kwargs["pages"].clear()
    run_jobs(queue)
    assert tasks.calls == [("a", summary(batch.id), ("pages", [1]))]


def test_an_exception_or_an_outer_batch_gets_nothing(queue):
    then = immediate(queue, tasks.record)
    with queue.batch(partition_key="a") as outer:
        with pytest.raises(ZeroDivisionError), queue.batch(then=then):
            _ = 1 / 0
        with queue.batch(then=then) as inner:
            immediate(queue, tasks.async_echo).enqueue()
    assert tasks.calls == [("a", summary(inner.id, completed=1))]
    assert counts(queue, outer.id) == summary(outer.id)


def test_an_immediate_callback_waits_for_a_queues_jobs(queue):
    with queue.batch(then=immediate(queue, tasks.record), partition_key="a") as batch:
        queue.task(name="unpack", bind=False)(tasks.fan_out.func).enqueue(queue.name)
        immediate(queue, tasks.async_echo).enqueue()
        on(queue, tasks.async_echo).enqueue()
    assert tasks.calls == []
    run_jobs(queue)
    assert tasks.calls[2:] == [("a", summary(batch.id, completed=4))]


def test_a_task_that_another_backend_keeps_is_logged(queue, settings, caplog):
    settings.TASKS |= {"dummy": DUMMY}
    task = using(tasks.record, backend="dummy", queue_name=queue.name)
    with queue.batch(then=task, partition_key="a") as batch:
        task.enqueue("member")
    assert "is not part of batch" in caplog.text
    assert [one.args for one in task.get_backend().results] == [["member"]]
    assert queue.find(batch.id).args == [summary(batch.id)]  # The callback is still a job.
