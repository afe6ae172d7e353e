"""Ordinary Python and Django values work as keys, ids, durations and arguments."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import models
from django.utils import translation
from django.utils.functional import lazy
from django.utils.translation import gettext_lazy

from tests.errors import invalid
from vtrr_django import RetryPolicy, Snooze, signals
from vtrr_django.client import Liteworks
from vtrr_django.queues.registry import live_jobs
from vtrr_django.tasks.options import TaskOptions

pytestmark = pytest.mark.stores("sqlite")

TEXT = "0190a8f0-0000-7000-8000-00000000002a"
MINUTE = timedelta(minutes=1)


class Plan(models.TextChoices):
    PRO = "pro", "Professional"


class Level(models.IntegerChoices):
    HIGH = 3


@dataclass
class Note:
    text: str = ""
    sizes: list[int] | None = None
    labels: dict[str, str] | None = None


@pytest.fixture
def queue(make_queue):
    return make_queue(SHARES={42: Decimal("2.5")})


@pytest.fixture
def task(queue):
    return queue.task(lambda self, *args, **kwargs: None)


@pytest.fixture
def delays(queue, listen):
    """A function that returns the delays of the jobs that were retried or snoozed."""
    retried = listen(signals.job_retried, queue)
    return lambda: [call.kwargs["delay"] for call in retried.call_args_list]


@pytest.mark.stores("sqlite", "redis")
def test_keys_and_ids_are_used_as_their_text(queue, task):
    for value, text in [(0, "0"), (UUID(TEXT), TEXT), (Plan.PRO, "pro"), (Level.HIGH, "3")]:
        assert task.enqueue(partition_key=value, id=value, msg_id=value, parent_id=value) == text
        assert queue.put_all([{"task": task.name, "partition_key": value, "msg_id": text}]) == [
            text
        ]
        [job] = queue.lease(worker_id=value)
        assert (job.partition_key, job.msg_id, job.parent_id) == (text, text, text)
        assert queue.job(value).worker_id == text
        assert queue.ack(SimpleNamespace(id=value, token=job.token))


@pytest.mark.stores("sqlite", "redis")
def test_an_integer_and_its_text_are_the_same_tenant(queue, task):
    task.enqueue(partition_key="42")
    task.queue(42, [{}])
    queue.publish(Note(), partition_key=42)
    [tenant] = queue.partitions(42)
    assert (tenant.ready, tenant.share) == (3, 2.5)
    queue.set_partition(42, share=Decimal("1.5"))
    assert queue.partitions("42")[0].share == 1.5
    queue.pause(42)
    assert queue.lease() == []
    queue.resume(42)
    [job] = queue.lease()
    queue.fail(job, "broken")
    assert queue.requeue(partition_key=42) == [job.id]
    assert len(queue.jobs(partition_key=42).jobs) == 3
    assert queue.purge(0) == 0
    assert queue.purge(42) == 3


def test_ids_can_be_one_value_or_any_iterable(queue, task):
    Group.objects.create(pk=4, name="four")
    task.queue("a", ({"id": one} for one in (1, 2, 3, 4, TEXT)))
    for wrong in (b"\x01", True, None):
        with invalid("ids[0]"):
            queue.cancel(wrong)
    assert queue.cancel(1) == ["1"]
    assert queue.cancel({2, "2"}) == ["2"]
    assert queue.cancel(iter([3])) == ["3"]
    assert queue.cancel(Group.objects.values_list("pk", flat=True)) == ["4"]
    assert queue.cancel(UUID(TEXT)) == [TEXT]


def test_only_lookups_of_job_ids_ignore_whitespace(queue, task):
    task.enqueue(partition_key=" a ", id="j1", msg_id=" m ")
    job = queue.job(" j1\n")
    assert (job.id, job.partition_key, job.msg_id) == ("j1", " a ", " m ")
    assert live_jobs([queue], "\u00a0j1") == [job]
    assert queue.cancel([" j1 "]) == ["j1"]
    with invalid("id"):
        task.enqueue(partition_key="a", id=" j2")


def test_a_generator_that_raises_enqueues_nothing(queue, task):
    with pytest.raises(ZeroDivisionError):
        task.queue("a", ({"args": [1 / number]} for number in (1, 0)))
    assert queue.depth().ready == 0


def test_aqueue_reads_a_queryset_outside_the_event_loop(task):
    Group.objects.create(pk=4, name="four")
    assert async_to_sync(task.aqueue)(42, Group.objects.values("id")) == ["4"]


def test_a_job_is_scheduled_by_timedelta_or_unix_time(queue, task):
    job = queue.job(task.enqueue(partition_key="a", delay=MINUTE))
    assert job.ready_at - job.enqueued_at == MINUTE
    [job_id] = task.queue("a", [{"scheduled_at": 4_102_444_800.5}])
    assert queue.job(job_id).ready_at == datetime(2100, 1, 1, 0, 0, 0, 500_000, tzinfo=UTC)


def test_lease_methods_accept_timedeltas(queue, task, delays):
    task.queue("a", [{}, {}])
    first, second = queue.lease(2, lease_seconds=timedelta(days=1))
    assert (first.lease_expires_at - first.enqueued_at).days == 1
    assert queue.renew(first, runtime=MINUTE, lease_seconds=timedelta(days=2))
    assert (queue.job(first.id).lease_expires_at - first.enqueued_at).days == 2
    assert queue.retry(first, MINUTE, runtime=MINUTE)
    assert queue.snooze(second, 2 * MINUTE)
    assert delays() == [60, 120]


def test_a_running_job_can_wait_for_a_timedelta(queue, delays):
    @queue.task
    def wait(self, how):
        if how == "retry":
            raise self.retry(countdown=2 * MINUTE)
        raise Snooze(MINUTE) if how == "snooze" else Snooze(seconds=180)

    wait.queue("a", [{"args": [how]} for how in ("snooze", "retry", "seconds")])
    worker = queue.worker(poll_interval=MINUTE, backoff_interval=MINUTE, replace_grace=MINUTE)
    assert worker.poll_interval == worker.backoff_interval == worker.replace_grace == 60
    worker.run_burst()
    assert delays() == [60, 120, 180]


def test_snooze_has_one_duration_with_two_names():
    snooze = Snooze(seconds=MINUTE)
    assert snooze.delay == snooze.seconds == 60
    with pytest.raises(TypeError, match="not both"):
        Snooze(1, seconds=2)


def test_options_store_timedeltas_as_seconds():
    def options(minute):
        names = ("default_retry_delay", "retry_backoff", "retry_backoff_max", "soft_time_limit")
        more = {"time_limit": 2 * minute, "retry_kwargs": {"countdown": minute}}
        policy = RetryPolicy(base_delay=minute, max_delay=minute)
        return TaskOptions.of(dict.fromkeys(names, minute) | more), policy

    assert options(MINUTE) == options(60)


def test_choices_lazy_strings_and_tuples_arrive_as_plain_values(queue, task):
    yes = gettext_lazy("Yes")
    labels = {Plan.PRO: yes, yes: Plan.PRO}
    with translation.override("de"):
        task.enqueue(Plan.PRO, (Level.HIGH, (yes,)), labels, partition_key="a")
        async_to_sync(queue.apublish)(Note(yes, (1, Level.HIGH), labels), partition_key="a")
    job, message = queue.lease(2)
    plain = {"pro": "Ja", "Ja": "pro"}
    assert job.args == ["pro", [3, ["Ja"]], plain]
    assert message.kwargs == {"text": "Ja", "sizes": [1, 3], "labels": plain}


def test_lazy_values_are_validated(task):
    for wrong in (lazy(lambda: "\0", str)(), lazy(lambda: [1], list)()):
        with invalid("args[0]"):
            task.enqueue(wrong, partition_key="a")
    clashing = {gettext_lazy("Yes"): 1, "Ja": 2}
    with translation.override("de"), invalid("args[0].Ja"):
        task.enqueue(clashing, partition_key="a")


def test_a_handler_can_be_passed_as_fn(queue):
    def read(note: Note): ...

    assert Liteworks(queue.name).handler(fn=read) is queue.resolve("Note")
    with pytest.raises(TypeError, match="not both"):
        queue.handler(read, fn=read)
