"""The tasks that every runner runs. Each attempt takes the next of the job's steps."""

import asyncio
import json
import os
import threading
import time
from contextlib import closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path

from asgiref.sync import sync_to_async
from celery import Celery
from django.db import connections

from tests.races.gil import hold_the_gil
from tests.races.journal import Journal
from tests.races.waiting import until
from vtrr_django import Discard, Snooze, current_job, current_tenant, get_queue, signals, tenant
from vtrr_django.contrib.celery import make_fair

RETRY = {"max_retries": 1, "base_delay": 0, "jitter": False}

# Each kind of task has its own queue, so that it can be the only task there.
KINDS = {
    "plain": {"max_retries": 2},
    "async": {},
    "shared": {"soft_time_limit": 2, "max_retries": 0},
    "soft": {"soft_time_limit": 0.3, "max_retries": 0},
    "hard": {"time_limit": 0.3},
    "atomic": {"atomic": True},
    "unique": {"unique": "until_started"},
    "ordered": {"lock": "endpoint", "ordered": True},
    "hung": {"max_retries": 2},
    "unset": {"max_retries": 1},  # Its queue has no RETRY setting.
}

request_id = ContextVar("request_id", default=None)
scope = ContextVar("scope", default=None)
_TASKS = {}
_loops = []


def lease_seconds(kind):
    return 2 if kind == "hard" else 600


def event_loop(kind):
    return "shared" if kind == "shared" else "job"


@dataclass
class Plan:
    """What the test's process and the workers need to declare the same tasks."""

    run: str
    journal: str
    column: str
    celery: dict

    @classmethod
    def current(cls):
        return cls(**json.loads(os.environ["VTRR_TEST_PLAN"]))

    def queue_name(self, kind):
        return f"{self.run}-{kind}"

    def celery_app(self):
        app = Celery(self.run)
        app.conf.update(self.celery)
        if self.column == "make_fair()":
            names = list(map(self.queue_name, KINDS))
            app.conf.task_routes = {name: {"queue": name} for name in names}
            make_fair(app, queues={name: name for name in names})
            for kind, name in zip(KINDS, names, strict=True):
                app.task(name=name, bind=True, shared=False, **KINDS[kind])(act)
        return app

    def declare(self):
        """Register the tasks, a schedule and the signal receivers. Return the tasks by kind."""
        record_signals(self.queue_name("plain"))
        if self.column == "make_fair()":
            return {}
        tasks = {kind: self.declare_task(get_queue(self.queue_name(kind)), kind) for kind in KINDS}
        plain = tasks["plain"]
        plain.owner.schedule("yearly", plain, args=["yearly"], cron="@yearly", tenants=tenants)
        return tasks

    def declare_task(self, queue, kind):
        if self.column == "Celery, several tasks":
            queue.task(name=f"{queue.name}.other")(act)
        function = {"async": act_async, "shared": count_loop_uses}.get(kind, act)
        task = queue.task(name=queue.name, store_result=True, **KINDS[kind])(function)
        _TASKS[queue.name] = task
        return task


def tenants():
    return ["first", "second"]


@contextmanager
def using_value(variable, value):
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def tenant_scope(key):
    return using_value(scope, key)


def record(what, *words):
    """Add an entry to the journal, and return all entries of that kind."""
    with closing(Journal(Path(Plan.current().journal))) as journal:
        journal.say(what, *words)
        return journal.said(what)


def record_signals(queue_name):
    queue = get_queue(queue_name)
    signals.job_started.connect(_record_start, sender=queue)
    signals.job_retried.connect(_record_outcome, sender=queue)
    signals.job_finished.connect(_record_outcome, sender=queue)


def _record_start(job, **details):
    record("job_started", job.id)


def _record_outcome(job_id, kind=None, status=None, **details):
    record("outcome", job_id, kind or status)


def act(self, label, *steps, **returned):
    label = str(label)  # A callback gets a dict.
    job = current_job()
    seen = {
        "id": job.id,
        "own_id": self.request.id,
        "tenant": current_tenant(),
        "retries": self.request.retries,
        "timeouts": job.timeouts,
        "scope": scope.get(),
        "request_id": request_id.get(),
        "has_main_thread": threading.current_thread() is threading.main_thread(),
    }
    attempt = [words[0] for words in record("start", label, seen)].count(label) - 1
    if attempt < len(steps):
        name, *arguments = steps[attempt]
        STEPS[name](self, *arguments)
    return returned


async def act_async(self, label, *steps, **returned):
    await asyncio.sleep(0)
    return await sync_to_async(act)(self, label, *steps, **returned)


async def count_loop_uses(self, label, seconds):
    await asyncio.sleep(seconds)
    _loops.append(asyncio.get_running_loop())
    return _loops.count(_loops[-1])


def _raise(self, name):
    errors = {"error": ValueError("No such file."), "snooze": Snooze(0), "discard": Discard("No.")}
    raise errors[name]


def _write(self, fails):
    from vtrr_django.models import QueueTotals  # Settings import this module.

    QueueTotals.objects.create(queue=f"written by {current_job().id}")
    if fails:
        raise Discard("This undoes the write.")


def _fan_out(self, label):
    """Enqueue two jobs for a tenant whose backlog is full."""
    with tenant("full"):
        for _ in range(2):
            if task := _TASKS.get(current_job().queue):
                task.enqueue(label)
            else:
                self.apply_async([label], queue=self.name)


def _add_files(self, key, label):
    """Enqueue four jobs in one call."""
    _TASKS[current_job().queue].queue(key, [{"args": [label]}] * 4)


def _stop(self):
    get_queue(current_job().queue).stop(current_job().id)
    until(lambda: self.stopping, "the request to stop")


def _resume(self, label):
    """Pause this tenant in the first item, and fail once in the last."""
    job = current_job()
    self.step("first", lambda: len(record("resumed", label, "step")))
    seen = self.state("seen", [])
    for number in self.iterate("numbers", range(100)):
        assert seen == list(range(number))
        seen.append(number)
        items = [item for own, item in record("resumed", label, number) if own == label]
        if number == 0:
            get_queue(job.queue).pause(job.partition_key)
        if number == 99 and items.count(number) == 1:
            self.retry(countdown=0)
        if "steps" not in (job.options or {}):  # The first run must last until it notices.
            time.sleep(0.2)


def _retry_a_refused_step(self):
    try:
        self.step("pay", object)
    except ValueError as error:
        self.retry(exc=error, countdown=0)


def _check_process(self, pid):
    from tests.management.manage import is_running  # Settings import this module.

    if is_running(pid):
        raise Discard(f"Process {pid} is still running.")


def _hang(self, label, how):
    record("hanging", label, os.getpid())
    if how == "C code that holds the GIL":
        hold_the_gil()
    if how.startswith("SELECT"):
        connections["postgres"].cursor().execute(how)
    while True:
        time.sleep(3600 if how == "a blocking call" else 0.01)


def _wait_and_retry(self, path):
    until(Path(path).exists, "the test")
    self.retry(countdown=2.5)  # By then, the worker has to read the paused tasks again.


STEPS = {
    "wait and retry": _wait_and_retry,
    "hang": _hang,
    "check process": _check_process,
    "crash": lambda self: os._exit(1),
    "retry a refused step": _retry_a_refused_step,
    "resume": _resume,
    "step": lambda self: current_job().step("one", int),
    "raise": _raise,
    "retry": lambda self: self.retry(countdown=0),
    "retry later": lambda self: self.retry(countdown=600),
    "wait": lambda self, path: until(Path(path).exists, "the test"),
    "sleep": lambda self, seconds: time.sleep(seconds),
    "report": lambda self: until(lambda: self.progress(1, 2, "Half\ud800"), "JobStopped"),
    "report once": lambda self: current_job().progress(1),
    "write": _write,
    "stop": _stop,
    "fan out": _fan_out,
    "add files": _add_files,
}
