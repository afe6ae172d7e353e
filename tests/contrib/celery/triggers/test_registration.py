"""Declaring tasks, beat's schedule, and ``VTRRQueue``, in this process alone."""

from __future__ import annotations

import asyncio
import logging
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import timedelta
from typing import Any, ClassVar

import pytest
import redis
from asgiref.sync import async_to_sync, sync_to_async
from celery import Celery, Task, signals
from celery.exceptions import Retry as CeleryRetry
from django.db import transaction
from django.test import TestCase
from kombu.transport import virtual

from tests import launcher, services
from tests.backend import tasks as django_tasks
from tests.contract.stores import STORES
from tests.contrib.celery.triggers.consumers import stop_consumers
from tests.queues.batches.helpers import summary
from tests.races.waiting import WAIT_TIMEOUT
from vtrr_django.contrib.celery import VTRRQueue
from vtrr_django.contrib.celery.broker import visibility_timeout
from vtrr_django.contrib.celery.triggers import registration
from vtrr_django.contrib.celery.triggers.registration import RetryKwargs, make_task_class
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.models import Partition
from vtrr_django.testing import isolate_queues, run_jobs

pytestmark = pytest.mark.django_db(transaction=True)


def do_nothing(self): ...


def test_task_is_declared_on_apps_old_and_new(app, queue):
    app.finalize()

    @queue.task(max_retries=7)
    def job(self: Any) -> None: ...

    later = Celery("later", broker="memory://", set_as_current=False)
    for one in (app, later):
        task = one.tasks[job.name]
        assert task.max_retries == 7
        assert f"vtrr_queue.reclaim.{queue.name}" in one.tasks
    later.close()


@pytest.mark.parametrize("assigned", [None, {"mine": {"task": "x", "schedule": 1.0}}])
def test_reclaim_is_on_the_schedule(app, queue, assigned):
    if assigned is not None:
        app.config_from_object({"broker_url": "memory://", "beat_schedule": dict(assigned)})
    queue.task(do_nothing)
    app.finalize()
    name = f"vtrr_queue.reclaim.{queue.name}"
    entry = app.conf.beat_schedule[name]
    assert entry["task"] == name
    assert entry["schedule"] == 10.0
    assert entry["options"]["queue"] == "elsewhere"
    assert entry["options"]["expires"] == 10.0
    assert set(assigned or ()) <= set(app.conf.beat_schedule)


def test_an_alias_cannot_replace_a_celery_task(app, queue):
    app.finalize()
    app.task(name=f"{queue.name}.taken", shared=False)(do_nothing)
    with pytest.raises(ValueError, match="alias"):
        queue.task(aliases=[f"{queue.name}.taken"])(do_nothing)


def test_own_limits_take_precedence_over_annotations_for_all_tasks(app, queue):
    names = [f"{queue.name}.{name}" for name in ("own", "default", "annotated")]
    app.conf.task_annotations = {"*": {"time_limit": 5}, names[2]: {"time_limit": 7}}
    for name, limit in zip(names, (60, None, 60), strict=True):
        queue.task(name=name, time_limit=limit)(do_nothing)
    assert [app.tasks[name].time_limit for name in names] == [60, 5, 7]


@pytest.mark.extended
@pytest.mark.parametrize("eager", [True, False])
def test_several_tasks_without_a_worker(app, queue, eager):
    app.conf.task_always_eager = eager
    runs = []

    def job(self):
        runs.append((self.name, self.request.retries))
        self.retry(countdown=0)

    tasks = [queue.task(name=f"{queue.name}.{n}", max_retries=n)(job) for n in (0, 1)]
    with nullcontext() if eager else isolate_queues():
        for task in tasks:
            task.enqueue(partition_key="a")
        if not eager:
            run_jobs(queue)
    assert runs == [(tasks[0].name, 0), (tasks[1].name, 0), (tasks[1].name, 1)]


def test_an_eager_trigger_passes_a_django_task_on(app, queue, settings):
    settings.TASKS = {"default": django_tasks.FAIR}
    failures = []

    class Base(Task):
        def on_failure(self, exc, *args):
            failures.append(exc)

    queue.task(name=queue.name, base=Base)(do_nothing)
    result = django_tasks.misbehave.using(queue_name=queue.name).enqueue("raise")
    app.conf.task_always_eager = True
    app.tasks[queue.name].apply(headers={"vtrr_kind": "trigger"})
    result.refresh()
    assert (result.status, failures) == ("FAILED", [])


def test_base_must_be_a_celery_task():
    with pytest.raises(TypeError, match="base"):
        make_task_class(object)


def test_options_of_a_retry_are_not_those_of_another_task(app, queue):
    """Celery notes the countdown of one job in them, where it does not make a copy first."""

    class Own(Task):  # type: ignore[misc]
        abstract = True
        autoretry_for = (ZeroDivisionError,)
        retry_kwargs: ClassVar = {"max_retries": 1}

    app.conf.task_always_eager = True

    @queue.task(base=Own, retry_backoff=100)
    def job(self: Any) -> None:
        raise ZeroDivisionError

    app.finalize()
    job.enqueue(partition_key="a")
    assert queue.stats()["failed"] == 1
    assert Own.retry_kwargs == {"max_retries": 1}


def test_options_of_a_retry_are_not_those_of_another_thread():
    options = RetryKwargs({"max_retries": 1})
    options["countdown"] = 10
    with ThreadPoolExecutor(1) as other:
        assert other.submit(lambda: {**options}).result() == {"max_retries": 1}
    assert options.copy() == {**options} == {"max_retries": 1, "countdown": 10}
    assert len(options) == 2


def test_who_sends_a_trigger_while_another_thread_declares_the_task(
    app, queue, monkeypatch, caplog
):
    app.finalize()
    coming, go = threading.Event(), threading.Event()
    declare = registration.register

    def slowly(*args: Any) -> None:
        if not coming.is_set():
            coming.set()
            assert go.wait(WAIT_TIMEOUT)
        declare(*args)

    monkeypatch.setattr(registration, "register", slowly)

    def module() -> None:
        @queue.task
        def job(self: Any) -> None: ...

    with ThreadPoolExecutor(1) as other:
        imported = other.submit(module)
        assert coming.wait(WAIT_TIMEOUT)
        sent = queue.dispatcher.dispatch(1) if queue.dispatcher else 0
        go.set()
        imported.result(WAIT_TIMEOUT)
    assert sent == 1, caplog.text


def test_a_wake_that_could_not_be_sent_is_sent_by_the_next(app, queue, monkeypatch):
    job = queue.task(do_nothing)
    app.finalize()
    sent: list[float] = []
    answers = [OSError("the broker is away"), None]

    def apply_async(*args: Any, countdown: float, **options: Any) -> None:
        if (error := answers.pop(0)) is not None:
            raise error
        sent.append(countdown)

    monkeypatch.setattr(app.tasks[job.name], "apply_async", apply_async)
    monkeypatch.setattr("time.time", lambda: 1_000_000.0)
    assert queue.dispatcher is not None
    for _ in range(3):
        queue.dispatcher.wake(30.0)
    assert sent == [30.0], "and once is enough"


def test_default_task_class_of_the_app_and_its_options(queue):
    class Default(Task):  # type: ignore[misc]
        abstract = True
        max_retries = 11

    own = Celery("own", broker="memory://", task_cls=Default, set_as_current=True)
    job = queue.task(do_nothing)
    task = own.tasks[job.name]
    assert isinstance(task, Default)
    assert task.max_retries == 11
    own.close()


def test_requeue_sends_a_trigger(app, queue):
    app.conf.task_always_eager = True
    runs = []

    @queue.task(max_retries=0)
    def job(self):
        runs.append(self.request.vtrr_job.id)
        if len(runs) == 1:
            raise LookupError

    job_id = job.enqueue(partition_key="a")
    assert runs == [job_id]
    assert queue.requeue() == [job_id]
    assert runs == [job_id, job_id]


def test_eager(app, queue):
    """As projects run their tests: everything happens in the call."""
    app.conf.task_always_eager = True
    seen: list[int] = []

    @queue.task
    def job(self: Any, number: int) -> None:
        seen.append(number)

    job.queue(partition_key="a", tasks=[{"args": [number]} for number in range(5)])
    assert seen == [0, 1, 2, 3, 4]
    assert queue.stats()["ready"] == 0
    left = [one.name for one in threading.enumerate() if queue.name in one.name]
    assert left == [], "with a connection of its own, to a database that tests want to drop"


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize("seconds", [0, 60], ids=["slow", "quick"])
def test_an_eager_batch_calls_back(app, make_queue, monkeypatch, seconds):
    monkeypatch.setattr("vtrr_django.execution.maintenance.FINISH_BATCHES_SECONDS", seconds)
    app.conf.task_always_eager = True
    queue, seen = make_queue(CELERY_QUEUE="eager"), []
    job = queue.task(seen.append, bind=False, name=queue.name)
    with queue.batch(then=job, partition_key="a") as batch:
        job.queue(tasks=[{"args": [1]}, {"args": [2]}])
    assert seen == [1, 2, summary(batch.id, completed=2)]
    stop_consumers()


@pytest.mark.stores("redis")
def test_eager_call_that_fails_runs_once(app, make_queue):
    app.conf.update(task_always_eager=True, task_eager_propagates=True)
    runs = []

    @make_queue(CELERY_QUEUE="eager", RETRY=None).task
    def job(self, number):
        runs.append(number)
        raise LookupError

    with pytest.raises(LookupError):
        app.signature(job.name, args=[1]).delay()
    stop_consumers()
    assert runs == [1]


@pytest.mark.extended
@pytest.mark.parametrize("propagates", [False, True])
def test_eager_retries_and_failures(app, queue, caplog, propagates):
    """The enqueue is over by then: what a job raises is logged, and is a dead letter."""
    app.conf.update(task_always_eager=True, task_eager_propagates=propagates)
    runs: list[tuple[str, int]] = []

    @queue.task(max_retries=2)
    def job(self: Any, what: str) -> None:
        runs.append((what, self.request.retries))
        if what == "fails":
            raise LookupError(what)
        if self.request.retries < 2 or what == "for ever":
            self.retry(countdown=timedelta(minutes=1))

    job.enqueue("twice", partition_key="a")
    assert runs == [("twice", 0), ("twice", 1), ("twice", 2)]
    assert queue.stats()["completed"] == 1
    job.enqueue("fails", partition_key="a")
    assert [one["reason"] for one in queue.stats()["recent_failures"]] == ["LookupError: fails"]
    job.enqueue("for ever", partition_key="a")
    assert runs[3:] == [(what, retries) for what in ("fails", "for ever") for retries in range(3)]
    assert queue.stats()["claimed"] == queue.stats()["scheduled"] == 0
    assert "vtrr_django.celery" not in {record.name for record in caplog.records}


class _Hidden(virtual.Channel):  # type: ignore[misc]
    """A channel as that of SQS."""

    default_visibility_timeout = 1800

    @property
    def visibility_timeout(self) -> int:
        raise NotImplementedError


class _Locked(virtual.Channel):  # type: ignore[misc]
    """A channel as that of Azure Service Bus."""

    default_peek_lock_seconds = 60


class _Unknown(virtual.Channel):  # type: ignore[misc]
    """A channel of which nothing is known."""


@pytest.mark.parametrize(
    ("broker", "channel", "options", "seconds"),
    [
        ("memory://", None, {"visibility_timeout": 5}, None),
        ("amqp://", None, {"visibility_timeout": 5}, None),
        ("redis://", None, {}, 3600),
        ("redis://", None, {"visibility_timeout": 7200}, 7200),
        ("own", _Hidden, {}, 1800),
        ("own", _Hidden, {"visibility_timeout": 43200}, 43200),
        ("own", _Locked, {}, 60),
        ("own", _Locked, {"peek_lock_seconds": 300}, 300),
        ("own", _Unknown, {}, 3600),
        ("own", _Unknown, {"visibility_timeout": 5}, 5),
    ],
)
def test_when_the_broker_delivers_again(broker, channel, options, seconds):
    own = Celery("own", set_as_current=False)
    if channel is None:
        own.conf.broker_url = broker
    else:
        own.conf.broker_url = None
        own.conf.broker_transport = type("Transport", (virtual.Transport,), {"Channel": channel})
    own.conf.broker_transport_options = options
    assert visibility_timeout(own) == seconds
    own.close()


# -- eager jobs are the caller's: its thread, its connections, its transaction -------------


@pytest.mark.stores("redis")
def test_eager_on_redis_keeps_what_the_caller_has_written(app, make_queue):
    app.conf.task_always_eager = True
    queue = make_queue(CELERY_QUEUE="eager", ENQUEUE_ON_COMMIT=False)
    seen: list[bool] = []

    @queue.task
    def job(self: Any) -> None:
        seen.append(Partition.objects.filter(queue=queue.name).exists())

    with transaction.atomic():
        Partition.objects.create(queue=queue.name, partition_key="before")
        job.enqueue(partition_key="a")
        assert transaction.get_connection().in_atomic_block
    stop_consumers()
    assert seen == [True]
    assert Partition.objects.filter(queue=queue.name).exists()


def test_eager_job_that_breaks_the_transaction(app, queue, caplog):
    """Its end cannot be stored, which is said; nothing is tried again and again."""
    app.conf.task_always_eager = True
    runs: list[str] = []
    triggers: list[str] = []

    @signals.task_prerun.connect
    def note(task_id: str, **kwargs: Any) -> None:
        triggers.append(task_id)

    @queue.task
    def job(self: Any) -> None:
        runs.append(self.request.vtrr_job.id)
        transaction.set_rollback(True)

    with transaction.atomic():
        with TestCase.captureOnCommitCallbacks(execute=True):
            job_id = job.enqueue(partition_key="a")
        assert runs == [job_id]
        transaction.set_rollback(True)
    assert ("vtrr_django.worker", logging.ERROR) in [one[:2] for one in caplog.record_tuples]
    assert len(triggers) == 1


def test_eager_coroutine(app, queue):
    app.conf.task_always_eager = True
    seen: list[tuple[int, bool]] = []

    @queue.task(max_retries=1)
    async def job(self: Any) -> None:
        inside = await sync_to_async(lambda: transaction.get_connection().in_atomic_block)()
        seen.append((self.request.retries, inside))
        if not self.request.retries:
            raise self.retry(countdown=60)

    with transaction.atomic(), TestCase.captureOnCommitCallbacks(execute=True):
        job.enqueue(partition_key="a")
    assert seen == [(0, True), (1, True)]
    async_to_sync(job.aenqueue)(partition_key="a")
    assert seen[2:] == [(0, False), (1, False)]


def test_eager_coroutine_at_its_soft_limit(app, queue):
    app.conf.task_always_eager = True

    @queue.task(soft_time_limit=0.05)
    async def job(self: Any) -> None:
        await asyncio.Event().wait()

    job.enqueue(partition_key="a")
    [failure] = queue.stats()["recent_failures"]
    assert failure["reason"].startswith("SoftTimeLimitExceeded")
    assert "0.05" in failure["reason"]


@pytest.mark.extended
def test_without_celery_everything_else_works():
    code = (
        "import sys; sys.modules['celery'] = sys.modules['kombu'] = None\n"
        "import django; from django.conf import settings\n"
        "settings.configure(INSTALLED_APPS=['vtrr_django'], VTRR={'QUEUES': {'a': {}, "
        "'b': {'CELERY_QUEUE': 'c'}}}, DATABASES={'default': {'ENGINE': "
        "'django.db.backends.sqlite3', 'NAME': ':memory:'}})\n"
        "django.setup()\n"
        "from django.core.management import call_command; call_command('migrate', verbosity=0)\n"
        "from vtrr_django import get_queue\n"
        "@get_queue('a').task\n"
        "def job(self): print('ran')\n"
        "job.enqueue(partition_key='x')\n"
        "from vtrr_django.testing import run_jobs; run_jobs(get_queue('a'))\n"
        "try: get_queue('b').task(lambda self: None)\n"
        "except Exception as error: print(type(error).__name__)\n"
    )
    ended = launcher.run("-c", code)
    assert ended.out.split() == ["ran", "ConfigurationError"], ended.err


# -- VTRRQueue -------------------------------------------------------------------------


@pytest.fixture
def client():
    services.need("redis")
    with redis.Redis.from_url(services.SERVICES["redis"].url("redis")) as client:
        yield client


def test_vtrr_queue(app, client):
    name = f"v{uuid.uuid4().hex[:8]}"
    vtrr = VTRRQueue(
        client, app, name=name, celery_queue=f"c-{name}", lease_seconds=30, reclaim_interval=5
    )

    @vtrr.task(max_retries=2)
    def job(self: Any, number: int, *, flag: bool = False) -> None: ...

    ids = job.queue(partition_key="a", tasks=[{"args": [1], "kwargs": {"flag": True}, "id": "x"}])
    assert ids == ["x"]
    [leased] = vtrr.queue.lease(2)
    assert (leased.task_name, leased.args, leased.kwargs) == (job.name, [1], {"flag": True})
    assert not vtrr.ack("x", "another token")
    assert vtrr.ack("x", leased.token)
    assert vtrr.reclaim() == vtrr.reclaim_and_dispatch() == 0
    [(entry_name, entry)] = vtrr.reclaim_beat_schedule().items()
    assert entry_name == f"vtrr_queue.reclaim.{name}"
    assert entry["schedule"] == 5
    assert entry["options"]["queue"] == f"c-{name}"
    assert entry_name in app.conf.beat_schedule
    with pytest.raises(ValidationError):
        job.queue(partition_key="", tasks=[{}])


def test_vtrr_queue_inherits_nothing_and_does_not_retry(app, client, settings):
    settings.VTRR = {"RETRY": {"max_retries": 9}, "LIMIT": 2, "COST": "runtime"}
    config = VTRRQueue(client, app, name="plain").queue.config
    assert (config.retry, config.limit, config.cost) == (None, None, "weight")


def test_a_retry_on_a_vtrr_queue_keeps_its_lease(app, client):
    name = f"v{uuid.uuid4().hex[:8]}"
    vtrr = VTRRQueue(client, app, name=name, celery_queue=name)

    @vtrr.task
    def job(self: Any) -> None:
        raise self.retry(countdown=600)

    [job_id] = job.queue(partition_key="a", tasks=[{}])
    trigger = app.tasks[job.name]
    trigger.push_request(id="trigger", called_directly=False, vtrr_kind="trigger")
    with pytest.raises(CeleryRetry) as retry:
        trigger()
    trigger.pop_request()
    assert (vtrr.queue.find(job_id).status, retry.value.sig.id) == ("running", "trigger")


def test_vtrr_queue_has_one_task(app, client):
    vtrr = VTRRQueue(client, app, name=f"v{uuid.uuid4().hex[:8]}")
    vtrr.task(do_nothing)
    with pytest.raises(ValueError, match="only one task"):
        vtrr.task(lambda self: None)
    assert len(vtrr.queue.runnables) == 1


def test_vtrr_queue_counts_leases_that_ran_out(app, client):
    vtrr = VTRRQueue(client, app, name=f"v{uuid.uuid4().hex[:8]}")
    job = vtrr.task(do_nothing)
    job.queue(partition_key="a", tasks=[{}])
    [_] = vtrr.queue.lease()
    STORES["redis"]().advance(vtrr.queue.name, 7200)
    assert vtrr.reclaim() == 1
    vtrr.queue.measure()
    assert vtrr.queue.figures.totals().counts["reclaimed"] == 1


@pytest.mark.parametrize(
    "wrong",
    [{"name": "a b"}, {"max_concurrency": 0}, {"lease_seconds": 0}, {"celery_queue": ""}],
)
def test_vtrr_queue_refuses(app, client, wrong):
    with pytest.raises(ConfigurationError):
        VTRRQueue(client, app, **{"name": "good", **wrong})


def test_vtrr_queue_without_interval_has_no_beat_entry(app, client):
    name = f"v{uuid.uuid4().hex[:8]}"
    vtrr = VTRRQueue(client, app, name=name)
    vtrr.task(do_nothing)
    app.finalize()
    assert f"vtrr_queue.reclaim.{name}" in app.tasks
    assert f"vtrr_queue.reclaim.{name}" not in app.conf.beat_schedule


@pytest.mark.parametrize(("options", "reruns"), [({}, 0), ({"rerun_finished_ids": True}, 1)])
def test_vtrr_queue_reruns_finished_ids_on_request(app, client, options, reruns):
    vtrr = VTRRQueue(client, app, name=f"v{uuid.uuid4().hex[:8]}", **options)
    job = vtrr.task(do_nothing)
    for expected in (1, reruns):
        assert job.queue(partition_key="a", tasks=[{"id": "x"}]) == ["x"]
        assert sum(vtrr.ack(one.id, one.token) for one in vtrr.queue.lease()) == expected


def test_vtrr_queue_accepts_timedeltas_and_a_function_with_options(app, client):
    two = timedelta(minutes=2)
    vtrr = VTRRQueue(client, app, name="durations", lease_seconds=two, reclaim_interval=two)
    assert vtrr.queue.config.lease_seconds == vtrr.queue.config.reclaim_interval == 120

    def job(self): ...

    assert vtrr.task(fn=job, max_retries=9).max_retries == 9


def test_vtrr_queue_wants_a_client():
    with pytest.raises(ConfigurationError):
        VTRRQueue("redis://localhost", Celery("any", broker="memory://"), name="any")
