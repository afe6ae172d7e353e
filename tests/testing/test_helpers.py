"""run_jobs() and assert_enqueued() on isolated queues."""

import uuid
from dataclasses import dataclass
from datetime import timedelta
from unittest import mock

import celery
import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.utils import timezone

from vtrr_django import ConfigurationError, Snooze, get_queue
from vtrr_django.testing import NotIsolatedWarning, assert_enqueued, run_jobs


@dataclass
class Email:
    to: str


@pytest.fixture
def configure(isolated_queues, settings, tmp_path):
    def configure(**config):
        name = uuid.uuid4().hex
        absent = {"ENGINE": "redis", "URL": f"unix://{tmp_path}/absent"}
        settings.VTRR = {"QUEUES": {name: absent | config}}
        return get_queue(name)

    return configure


def test_shares_apply_to_a_tenant_that_arrives_later(configure):
    queue, order = configure(SHARES={"b": 4}), []
    task = queue.task(lambda self: order.append(self.job.partition_key))
    task.queue(partition_key="a", tasks=[{}] * 3)
    run_jobs(queue, max_jobs=1)
    task.queue(partition_key="b", tasks=[{}] * 3)
    run_jobs(queue)
    assert "".join(order) == "abbbaa"


def test_run_jobs_takes_one_queue_or_its_name(configure):
    queue = configure()
    task = queue.task(lambda self: None)
    task.enqueue(partition_key="a", on_commit=False)
    assert_enqueued(task, partition_key="a", on_commit=False)
    with pytest.raises(TypeError, match="a queue, its name"):
        run_jobs([queue, None])
    assert run_jobs(queue.name).succeeded == 1


def test_simulated_commits_are_not_counted_as_queries(configure, django_assert_num_queries):
    queue = configure()

    @queue.task
    def create(self):
        with django_assert_num_queries(1):
            Group.objects.create(name="a")

    create.enqueue(partition_key="a")
    assert run_jobs(queue).succeeded == 1


def test_an_integrity_error_is_retried_until_the_job_fails(configure):
    queue = configure(RETRY={"max_retries": 2, "base_delay": 30})

    @queue.task
    def create(self):
        with transaction.atomic(durable=True):
            Group.objects.get_or_create(name="a")
        Group.objects.create(name="a")

    create.enqueue(partition_key="a")
    summary = run_jobs(queue, skip_delays=True)
    assert (summary.retried, summary.failed, Group.objects.count()) == (2, 1, 1)


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_skip_delays_runs_in_due_order_and_stops_at_max_jobs(make_queue):
    queue, order = make_queue(), []

    @queue.task
    def work(self, name):
        order.append(name)
        if name == "s":
            raise Snooze(100)

    queue.pause("p")
    for name, delay in (("b", 250), ("a", 150), ("p", 50), ("s", 0)):
        work.enqueue(name, partition_key=name, delay=delay)
    assert run_jobs(queue, skip_delays=True, max_jobs=7).snoozed == 5
    assert "".join(order) == "ssasbss"


def test_a_celery_task_keeps_its_base_class_and_retries(configure):
    class Base(celery.Task):
        autoretry_for = (LookupError,)
        max_retries = 3

    with celery.Celery(broker="memory://", task_always_eager=True):
        queue = configure(CELERY_QUEUE="c")

        @queue.task(base=Base, time_limit=60)
        def work(self):
            assert isinstance(self, Base)
            if self.request.retries == 0:
                self.retry(countdown=timedelta(minutes=1))
            if self.request.retries == 1:
                self.retry(eta=timezone.now() + timedelta(minutes=1))
            raise LookupError

        work.enqueue(partition_key="a")
        assert run_jobs(queue).retried == 1
        summary = run_jobs(queue, skip_delays=True)
    assert (summary.retried, summary.failed) == (2, 1)


@pytest.mark.stores("redis")
def test_redis_is_not_isolated(make_queue):
    queue = make_queue()
    with pytest.warns(NotIsolatedWarning, match="ENGINE.*isolated_queues") as caught:
        run_jobs(queue)
    assert caught[0].filename == __file__
    with pytest.raises(ConfigurationError, match="skip_delays"):
        run_jobs(queue, skip_delays=True)


@pytest.mark.stores("sqlite")
def test_a_broker_and_a_development_database_are_not_isolated(make_queue):
    with pytest.warns(NotIsolatedWarning, match="Celery broker"):
        run_jobs(make_queue(CELERY_QUEUE="c"))
    with (
        mock.patch.dict(connection.settings_dict["TEST"], NAME="another"),
        pytest.warns(NotIsolatedWarning, match="not a test database"),
    ):
        run_jobs(make_queue())


def test_assert_enqueued_compares_what_it_is_given(configure):
    queue, tomorrow = configure(), timezone.now() + timedelta(days=1)
    task = queue.task(lambda self, path, pages=(), **extra: None)
    first = task.using(partition_key="7", priority=3, delay=60).enqueue("a", [1, 2], times=5, x=1)
    task.using(partition_key="8", scheduled_at=tomorrow).enqueue(path="b")
    task.enqueue("c", partition_key="8")

    [job] = assert_enqueued(task, path="a", pages=(1, mock.ANY), partition_key=7, priority=3)
    assert job.id == first
    assert_enqueued(task, delay=timedelta(minutes=1), kwargs={"times": 5})
    assert_enqueued(task, "b", pages=[], scheduled_at=tomorrow)
    assert_enqueued(task, times=3)
    for wrong in ({"partition_key": 8}, {"delay": 5}, {"x": 2}, {"y": None}, {"times": 0}):
        with pytest.raises(AssertionError):
            assert_enqueued(task, "a", **wrong)
    with pytest.raises(TypeError, match="too many"):
        assert_enqueued(task, 1, 2, 3, times=0)
    with pytest.raises(TypeError, match="Must be a task"):
        assert_enqueued(queue)


def test_assert_enqueued_lists_the_waiting_jobs(configure):
    queue = configure()

    @queue.handler
    def send(message: Email): ...

    with pytest.raises(AssertionError, match="no waiting jobs"):
        assert_enqueued(send)
    queue.publish(Email("ann"), partition_key="acme")
    assert_enqueued(send, Email("ann"))
    with pytest.raises(AssertionError) as caught:
        assert_enqueued(send, Email("bob"))
    assert str(caught.value).splitlines() == [
        f"Expected a job matching {send.name}(to='bob'), but found 0.",
        f"Queue {queue.name!r} has 1 waiting job:",
        f"  {send.name}(to='ann', partition_key='acme')",
    ]


@pytest.fixture
def two_queues(isolated_queues, settings):
    settings.VTRR = {"QUEUES": {uuid.uuid4().hex: {} for _ in range(2)}}
    return [get_queue(name) for name in settings.VTRR["QUEUES"]]


def test_several_queues_enqueue_for_each_other(two_queues):
    first, second = two_queues
    parents = []

    def bounce(self, left, parent=None):
        if parent:
            parents.append(two_queues[(left + 1) % 2].find(parent).status)
        if left:
            tasks[(left - 1) % 2].enqueue(left - 1, self.job.id, partition_key=str(left))

    tasks = [queue.task(bounce) for queue in two_queues]
    tasks[1].enqueue(5, partition_key="a")
    assert run_jobs(two_queues, max_jobs=2).succeeded == 2
    assert run_jobs((first.name, second, first)).succeeded == 4
    assert parents == ["completed"] * 5


def test_delays_are_skipped_in_turn_after_the_ready_jobs_of_all_queues(two_queues):
    order = []

    def record(self, name):
        order.append(name)
        if name == "poll" and "late" not in order:
            raise Snooze(60)

    first, second = (queue.task(record) for queue in two_queues)
    first.enqueue("poll", partition_key="a", delay=60)
    second.enqueue("late", partition_key="a", delay=90)
    second.enqueue("ready", partition_key="a")
    run_jobs(two_queues, skip_delays=True)
    assert order == ["ready", "poll", "late", "poll"]
