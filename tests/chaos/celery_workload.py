"""The child processes of the Celery scenarios: a project that calls ``make_fair()``."""

import os
import random
import time

from tests.chaos.workload import LIMITS
from vtrr_django import current_job, tenant
from vtrr_django.domain.payloads.payload import load_payload
from vtrr_django.models import FailedJob

BACKLOG = 200
CONCURRENCY = 3


def create_app(part, broker):
    from celery import Celery
    from celery.worker.request import Request

    from vtrr_django.contrib.celery import make_fair

    class JournaledRequest(Request):
        def __init__(self, *args, **kwargs):
            super().__init__(*args, **kwargs)
            self.attempt = self.args[0], self.request_dict["retries"]
            part.say("received", *self.attempt)

        def on_accepted(self, pid, time_accepted):
            part.say("accepted", *self.attempt, pid)
            super().on_accepted(pid, time_accepted)

    def run(self, name, seconds, retries):
        part.say("started", name, self.request.retries, current_job().id, os.getppid())
        time.sleep(seconds)
        is_retry = self.request.retries < retries
        part.say("ended", name, current_job().id, is_retry)
        if is_retry:
            raise self.retry(countdown=seconds * 10)

    app = Celery("chaos", broker=broker)
    app.conf.worker_hijack_root_logger = False
    make_fair(app, queues={"celery": part.queue.name})
    options = {"bind": True, "Request": JournaledRequest}
    app.task(run, name="plain", **options)
    app.task(run, name="repeatable", acks_late=True, reject_on_worker_lost=True, **options)
    return app


def produce(part, *, broker, seed, count):
    """Keep a backlog until ``count`` tasks have been sent and all faults are over."""
    from celery import chain

    app, rng, sent = create_app(part, broker), random.Random(seed), 0
    while sent < count or not part.sees("enough"):
        while part.queue.depth().ready > BACKLOG:
            time.sleep(0.05)
        # A chain has one kind of task, because a repeated step sends the next step again.
        kind = rng.choice(["plain", "repeatable"])
        names = [f"{kind}-{sent + step}" for step in range(3 if rng.random() < 0.05 else 1)]
        steps = [
            app.tasks[kind].si(name, rng.choice([0, 0.005, 0.03, 0.1]), int(rng.random() < 0.1))
            for name in names
        ]
        with tenant(rng.choice([*LIMITS])):
            chain(steps).delay()
        part.say("sent", names)
        sent += len(names)


def work(part, *, broker):
    os.environ["CELERY_SKIP_CHECKS"] = "1"
    app = create_app(part, broker)
    app.Worker(concurrency=CONCURRENCY, hostname=f"worker-{part.number}@chaos").start()


def export(part):
    """Record the failed jobs, and the number of jobs that are still in the queue."""
    while part.queue.archive():
        pass
    failed = [
        (job.id, load_payload(job.payload)[0][0], job.delivery_count, job.reason)
        for job in FailedJob.objects.all()
    ]
    depth = part.queue.depth()
    part.say("exported", failed, depth.ready + depth.scheduled + depth.leased)
