"""Declaring and enqueuing Django's tasks."""

import pickle
from dataclasses import replace
from datetime import datetime, timedelta

import django
import pytest
from asgiref.sync import async_to_sync
from django.db import transaction
from django.utils import timezone

from tests.aging import age_history
from tests.backend import tasks
from tests.backend.helpers import get_result, on, work
from tests.backend.tasks import framework
from tests.contract.stores import STORES, without_reliable_enqueue
from tests.errors import invalid
from vtrr_django import DuplicateJobError, get_queue, tenant
from vtrr_django.backend import FairBackend, FairTask
from vtrr_django.models import JobResult
from vtrr_django.testing import assert_enqueued, isolate_queues, run_jobs

pytestmark = pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
sqlite = pytest.mark.stores("sqlite")


def test_enqueue_returns_the_stored_result(queue, connect):
    sent = []
    connect("task_enqueued", lambda sender, task_result, **_: sent.append((sender, task_result)))
    task, before = on(queue, tasks.echo), timezone.now()
    result = task.enqueue((1, b"two"), priority=3)

    assert (result.status, result.task, result.backend) == ("READY", task, "default")
    assert (result.args, result.kwargs) == ([[1, "two"]], {"priority": 3})
    assert before <= result.enqueued_at <= timezone.now()
    assert (result.started_at, result.last_attempted_at, result.finished_at) == (None,) * 3
    assert (result.attempts, result.errors, result.is_finished) == (0, [], False)
    assert task.get_result(result.id) == result
    assert sent == [(FairBackend, result)]
    assert (queue.job(result.id).partition_key, queue.job(result.id).priority) == ("", 0)


@pytest.mark.stores(*STORES)
@without_reliable_enqueue
def test_enqueue_get_result_and_refresh_make_one_query_each(
    store, settings, django_assert_max_num_queries
):
    names = [store.new_name() for _ in range(3)]
    settings.VTRR = {"QUEUES": {name: store.settings() for name in names}}
    queue = get_queue(names[1])

    def one_query():
        return django_assert_max_num_queries(1, using=store.history_alias)

    with one_query():
        result = on(queue, tasks.echo, partition_key="new tenant").enqueue()
    with one_query():
        get_result(result.id)
    work(queue)
    with one_query():
        result.refresh()
    assert result.status == "SUCCESSFUL"


@sqlite
def test_async_versions(queue):
    task = on(queue, tasks.async_echo)
    with tenant("acme"):
        result = async_to_sync(task.aenqueue)(1, two=2)
    assert async_to_sync(task.aget_result)(result.id) == result
    work(queue)
    async_to_sync(result.arefresh)()
    assert (result.return_value, result.task.partition_key) == ([[1], {"two": 2}], "acme")


def test_options_are_stored_and_restored(queue):
    run_after = timezone.now() + timedelta(hours=1)
    options = {"partition_key": 42, "weight": 5, "msg_id": 7, "priority": -3.0}
    task = on(queue, tasks.echo, **options).using(run_after=run_after)
    with tenant("ignored"):
        result = task.enqueue()
    job = queue.job(result.id)
    assert (job.partition_key, job.weight, job.msg_id, job.priority) == ("42", 5, "7", -3)
    assert abs(job.ready_at - run_after) < timedelta(milliseconds=1)
    assert get_result(result.id).task == task
    assert work(queue).jobs == 0


def test_a_repeated_msg_id_returns_the_first_result(queue, connect):
    sent = []
    connect("task_enqueued", lambda task_result, **_: sent.append(task_result.id))
    task = on(queue, tasks.echo, msg_id="invoice-7")
    first = task.enqueue("first")
    assert task.enqueue("second") == first
    work(queue, first)
    assert task.enqueue("third") == first
    with pytest.raises(DuplicateJobError):
        on(queue, tasks.describe, msg_id="invoice-7").enqueue()
    queue.archive()
    JobResult.objects.using(queue.config.database).delete()
    expired = task.enqueue("fourth")
    assert (expired.id, expired.is_finished) == (first.id, False)
    assert (sent, tasks.calls) == ([first.id], [("first",)])

    other = task.using(partition_key="globex").enqueue("fifth")
    work(queue, other)
    assert (sent[1:], tasks.calls[1:]) == ([other.id], [("fifth",)])
    assert tasks.echo.get_result(other.id).task.msg_id == "invoice-7"


def test_a_msg_id_belongs_to_its_task_after_the_job_was_pruned(make_queue):
    queue = make_queue(COMPLETED_RETENTION=1)
    task = on(queue, tasks.echo, msg_id="invoice-7")
    work(queue, first := task.enqueue("first"))
    work(queue, on(queue, tasks.echo).enqueue("later"))
    queue.archive()
    age_history(queue.name, queue.config.database)
    queue.prune()
    JobResult.objects.using(queue.config.database).delete()
    assert queue.find(first.id) is None

    assert task.enqueue("second").id == first.id
    with pytest.raises(DuplicateJobError, match="'invoice-7' belongs to another task"):
        on(queue, tasks.describe, msg_id="invoice-7").enqueue()
    assert work(queue).jobs == 0


@without_reliable_enqueue
def test_a_rollback_leaves_no_result(store, queue):
    task = on(queue, tasks.echo)
    with transaction.atomic(using=store.history_alias):
        dropped = task.enqueue()
        transaction.set_rollback(True, using=store.history_alias)
    with transaction.atomic(using=store.history_alias):
        kept = task.enqueue()
        if store.joins:
            kept.refresh()
        else:
            with pytest.raises(framework.exceptions.TaskResultDoesNotExist):
                kept.refresh()
    assert get_result(kept.id) == kept
    with pytest.raises(framework.exceptions.TaskResultDoesNotExist):
        dropped.refresh()


@sqlite
def test_invalid_arguments_store_nothing(queue):
    task = on(queue, tasks.echo)
    for value in (timezone.now(), {1}):
        with pytest.raises(TypeError, match="Unsupported type"):
            task.enqueue(value)
    with pytest.raises(TypeError, match=r"using\(partition_key"):
        on(queue, tasks.resize).enqueue(7, partition_key="acme")
    with invalid("args[0][1]"):
        task.enqueue((0, float("nan")))
    with invalid("kwargs.rows"):
        task.enqueue(rows={1: "one"})
    assert queue.depth().ready == 0


@sqlite
@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"weight": 0}, "weight"),
        ({"partition_key": True}, "partition_key"),
        ({"msg_id": ""}, "msg_id"),
        ({"atomic": "yes"}, "atomic"),
        ({"priority": 101}, "priority"),
        ({"run_after": 60}, "run_after"),
        ({"run_after": datetime(2030, 1, 1)}, "run_after"),  # noqa: DTZ001
        ({"queue_name": "typo"}, "typo"),
    ],
)
def test_invalid_options(queue, options, named):
    with pytest.raises(framework.InvalidTask, match=named):
        on(queue, tasks.echo).using(**options)


@sqlite
@pytest.mark.parametrize("use_tz", [True, False])
def test_run_after_accepts_a_timedelta(queue, settings, use_tz):
    settings.USE_TZ, settings.TIME_ZONE = use_tz, "Asia/Kolkata"
    hour, before = timedelta(hours=1), timezone.now()
    result = on(queue, tasks.echo, run_after=hour).enqueue()
    assert before + hour <= result.task.run_after <= timezone.now() + hour
    assert_enqueued(on(queue, tasks.echo), scheduled_at=result.task.run_after)
    run_jobs(queue, skip_delays=True)
    result.refresh()
    assert before <= result.enqueued_at <= result.started_at <= result.finished_at <= timezone.now()


@sqlite
def test_using_keeps_the_class_and_the_other_options(queue):
    task = on(queue, tasks.echo, weight=2, partition_key="a").using(priority=1).using(msg_id="m")
    assert (type(task), task.weight, task.partition_key, task.priority) == (FairTask, 2, "a", 1)
    assert task.using() == task
    assert (tasks.echo.weight, tasks.echo.priority) == (1, 0)


@sqlite
def test_tasks_move_between_backends(queue):
    assert on(queue, tasks.echo, weight=2, backend="immediate").enqueue().status == "SUCCESSFUL"
    plain = on(queue, tasks.foreign, backend="default")
    with tenant("acme"):
        result = plain.enqueue()
    work(queue, result)
    assert type(plain) is framework.base.Task
    assert (result.return_value, get_result(result.id).task) == ("acme", plain)


@sqlite
def test_a_worker_must_be_able_to_import_the_task(queue):
    result = on(queue, tasks.wrapped).enqueue()
    work(queue, result)
    assert result.return_value == "called"
    with pytest.raises(framework.InvalidTask, match="undecorated"):
        replace(on(queue, tasks.echo), func=tasks.undecorated).enqueue()


@sqlite
@pytest.mark.skipif(django.VERSION[:2] == (6, 0), reason="@task takes our options from Django 6.1")
def test_options_in_the_decorator(queue):
    task = tasks.task(queue_name=queue.name, weight=2, atomic=True)(tasks.plain_function)
    assert queue.job(task.enqueue().id).weight == 2


@sqlite
@pytest.mark.skipif(django.VERSION < (6, 1), reason="tasks can be pickled from Django 6.1")
def test_results_can_be_pickled(queue):
    result = on(queue, tasks.echo, weight=2, partition_key="acme").enqueue(1)
    work(queue, result)
    assert pickle.loads(pickle.dumps(result)) == result  # noqa: S301


def test_the_backend_supports_everything():
    backend = framework.task_backends["default"]
    features = ("defer", "async_task", "get_result", "priority")
    assert [getattr(backend, f"supports_{name}") for name in features] == [True] * 4


@pytest.mark.django_db
def test_the_test_helpers(settings):
    settings.VTRR = {"QUEUES": {"default": {"ENGINE": "redis", "URL": "redis://127.0.0.1:1/0"}}}
    with isolate_queues(), tenant("acme"):
        result = tasks.resize.using(weight=2).enqueue(7, priority="high")
        assert_enqueued(tasks.resize, id=7, priority="high", size=10, partition_key="acme")
        assert_enqueued(tasks.resize.using(weight=2), 7, times=1)
        assert_enqueued(tasks.resize.using(partition_key="globex"), times=0)
        with pytest.raises(AssertionError, match=r"resize\(7, priority='high'"):
            assert_enqueued(tasks.resize, 8)
        assert run_jobs().succeeded == 1
        result.refresh()
    assert result.status == "SUCCESSFUL"
