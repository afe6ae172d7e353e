"""An adapter for each runner. It starts a worker that runs two jobs at a time."""

import json
import uuid
from contextlib import closing, contextmanager, nullcontext
from dataclasses import asdict
from types import MappingProxyType

import pytest
import redis
from celery import _state
from django.test import override_settings

from tests import launcher, services
from tests.api.server import announced_url
from tests.api.signing import SECRET
from tests.backend.tasks import FAIR
from tests.contract.stores import STORES
from tests.contrib.celery.fair.conftest import broker_settings
from tests.contrib.celery.fair.site import disconnect, outcome
from tests.management.manage import environment, manage
from tests.races.journal import Journal
from tests.races.waiting import until
from tests.runners.project import jobs
from vtrr_django import get_queue
from vtrr_django.signals import job_enqueued
from vtrr_django.testing import fire_schedule, run_jobs

PROJECT = "tests.runners.project"


class Runner:
    """The queues and the worker of one column in docs/reference/support.md."""

    column: str
    store = "sqlite"
    broker = "memory"
    uses_triggers = False
    slots = 2
    plain = MappingProxyType({})
    """More settings for the queue of plain tasks."""

    def __init__(self, folder, stack):
        """Start the runner. Closing the stack stops it."""
        self.folder, self.stack, self.processes = folder, stack, []
        run = f"t{uuid.uuid4().hex[:10]}"
        if "redis" in (self.store, self.broker):
            services.need("redis")
            stack.callback(_delete_redis_keys, run)
        celery = broker_settings(self.broker, run, folder)
        self.plan = jobs.Plan(run, str(folder / "journal"), self.column, celery)
        self.journal = stack.enter_context(closing(Journal(folder / "journal")))
        self.env = environment(vtrr := self.settings(), settings=f"{PROJECT}.settings")
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setenv("VTRR_TEST_PLAN", json.dumps(asdict(self.plan)))
        stack.enter_context(override_settings(VTRR=vtrr, TASKS={"default": FAIR | {"QUEUES": []}}))
        stack.callback(setattr, _state._tls, "current_app", _state._tls.current_app)
        self.app = stack.enter_context(self.plan.celery_app())
        stack.callback(disconnect, self.app.backend)
        self.tasks = self.plan.declare()
        self.queues = {kind: get_queue(self.plan.queue_name(kind)) for kind in jobs.KINDS}
        self.queue = self.queues["plain"]
        stack.callback(self.queue.schedules.clear)  # The system checks would report it.
        self.fire_schedule()  # A running worker can take five seconds to notice this.
        self.start()

    def settings(self):
        queues = {
            self.plan.queue_name(kind): STORES[self.store]().settings(
                CELERY_QUEUE=self.plan.queue_name(kind) if self.uses_triggers else None,
                LEASE_SECONDS=jobs.lease_seconds(kind),
                RECLAIM_INTERVAL=0.25 if kind in ("hard", "hung") else 10,
                RETRY=jobs.RETRY,
                PREFETCH=1,
                EVENT_LOOP=jobs.event_loop(kind),
                PARTITION_BACKLOG={"full": 0, "small": 5, "crowded": 5},
            )
            for kind in jobs.KINDS
        }
        queues[self.plan.queue_name("plain")] |= self.plain
        del queues[self.plan.queue_name("unset")]["RETRY"]
        return {
            "QUEUES": queues,
            "SECRET": SECRET,
            "TENANT_SCOPE": f"{jobs.__name__}.tenant_scope",
            "CONTEXT": [f"{jobs.__name__}.request_id"],
        }

    def keep(self, process):
        self.processes.append(self.stack.enter_context(process))
        return process

    def log(self):
        return "".join(process.err for process in self.processes)

    def until(self, condition):
        return until(condition, lambda: f"the worker, which logged:\n{self.log()}", 30)

    def enqueue(self, label, *steps, kind="plain", kwargs=None, **options):
        """Enqueue a job for the current tenant, and return its id."""
        return self.tasks[kind].using(**options).enqueue(label, *steps, **kwargs or {})

    def run(self, label, *steps, kind="plain", **options):
        """Enqueue a job, and return it when it has finished."""
        return self.finished(self.enqueue(label, *steps, kind=kind, **options), kind)

    def finished(self, job_id, kind="plain"):
        def find():
            job = self.queues[kind].find(job_id)
            return job and job.finished_at and job

        return self.until(find)

    def result(self, job):
        return job.result

    def attempts(self, label, count=0):
        """Wait until a job has started ``count`` times, and return what each attempt saw."""
        self.until(lambda: self.journal.first_words("start").count(label) >= count)
        return [seen for started, seen in self.journal.said("start") if started == label]

    @contextmanager
    def running(self, label, **options):
        """Run a job that occupies one of the worker's slots until the block ends."""
        flag = self.folder / uuid.uuid4().hex
        job_id = self.enqueue(label, ["wait", str(flag)], **options)
        try:
            self.attempts(label, 1)
            yield job_id
        finally:
            flag.touch()

    def occupied(self):
        return self.running(name := uuid.uuid4().hex, partition_key=name)

    def fire_schedule(self):
        for schedule in self.queue.schedules.values():
            schedule.run_now()


class Worker(Runner):
    column = "vtrr_worker"

    def start(self):
        self.keep(manage(self.folder, "vtrr_worker", f"--concurrency={self.slots}", env=self.env))


class OneCeleryTask(Runner):
    column, broker, uses_triggers = "Celery, one task", "redis", True
    pool, multiplier = "prefork", "1"

    def start(self):
        queues = ",".join(queue.name for queue in self.queues.values())
        # Other pools acknowledge messages late, so they idle unless they can prefetch.
        prefetch = self.multiplier if self.pool == "prefork" else "100"
        worker = launcher.start(
            *("-m", "celery", "-A", f"{PROJECT}.celery", "worker", "-l", "INFO", "-Q", queues),
            *("-P", self.pool, "-c", f"{self.slots}", "--prefetch-multiplier", prefetch),
            *("--without-gossip", "--without-mingle"),
            env=self.env,
            preload="celery.bin.celery",
        )
        self.keep(worker).wait_for(" ready.")


class SeveralCeleryTasks(OneCeleryTask):
    column = "Celery, several tasks"


class MakeFair(OneCeleryTask):
    column, store, uses_triggers = "make_fair()", "redis", False

    def start(self):
        self.results = {}
        for queue in self.queues.values():
            self.stack.callback(queue.hold_for, None)
        super().start()

    def enqueue(self, label, *steps, kind="plain", kwargs=None, partition_key=None, **options):
        stored = []

        def receiver(ids, **details):
            stored.extend(ids)

        job_enqueued.connect(receiver, sender=self.queues[kind])  # The reference is weak.
        if "priority" in options:
            options["priority"] = 9 - options["priority"]  # On a Redis broker, 0 runs first.
        options |= {"queue": (name := self.queues[kind].name)}
        options |= {"headers": {"vtrr_tenant": partition_key}}
        result = self.app.tasks[name].apply_async([label, *steps], kwargs, **options)
        self.results[stored[0]] = result
        return stored[0]

    def result(self, job):
        return outcome(self.results[job.id])


class RemoteWorker(Runner):
    column, store = "Remote worker", "redis"

    def start(self):
        server = manage(self.folder, "vtrr_serve", "--port=0", "--threads=16", env=self.env)
        self.url = announced_url(self.keep(server))
        self.keep(
            launcher.start("-m", f"{PROJECT}.remote", self.url, f"{self.slots}", env=self.env)
        )


class RunJobs(Runner):
    """Jobs run in the test's thread, whenever it waits."""

    column = "run_jobs()"

    def start(self):
        pass

    def until(self, condition):
        def run():
            return sum(run_jobs(queue).jobs for queue in self.queues.values())

        return super().until(lambda: condition() or (run() and condition()))

    def occupied(self):
        return nullcontext()

    def fire_schedule(self):
        fire_schedule("yearly", self.queue)


def _delete_redis_keys(run):
    with redis.Redis.from_url(services.SERVICES["redis"].url("redis")) as client:
        for key in client.scan_iter(f"*{run}*", count=1000):
            client.delete(key)
