"""The child processes of ``make chaos``: producers, workers, and the first and last steps."""

import itertools
import logging
import random
import time

from django.conf import settings
from django.core.management import call_command
from django.db import Error, connection, connections
from django.test import override_settings

from tests import services
from tests.chaos.journaled_queue import JournaledQueue
from tests.races.waiting import until
from vtrr_django import StoreUnavailable, get_queue
from vtrr_django.models import CompletedJob, FailedJob, JobRecord

LIMITS = {f"tenant-{number}": 1 + number % 3 for number in range(18)}
LEASE_SECONDS = 1
HANDOVER_SECONDS = 5


def main(part, *, function, database, caches, overrides=None, **options):
    """Switch this process to the run's private servers, then call ``function``."""
    logging.basicConfig(
        filename=part.folder / "log",
        format="%(asctime)s %(process)d %(levelname)s %(message)s",
        force=True,  # Outages are logged as errors, which must not fail the run.
    )
    if "mysql" in database["ENGINE"]:
        services.install_mysql_driver()
    connections.settings.update(connections.configure_settings({"default": database}))
    connections["default"] = connections.create_connection("default")
    name = part.queue.name
    queues = {name: settings.VTRR["QUEUES"][name] | (overrides or {})}
    with override_settings(CACHES=settings.CACHES | caches, VTRR={"QUEUES": queues}):
        part.take(get_queue(name))
        function(part, **options)


def prepare(part):
    call_command("migrate", "vtrr_django", verbosity=0)
    for tenant, limit in LIMITS.items():
        part.queue.set_partition(tenant, limit=limit)


def register_task(part, *, overrun=False):
    """Return the task that every job runs. If its ``seconds`` is None, it lasts for the whole run.

    With ``overrun``, a job keeps running until its lease has expired and another worker has started
    it. That worker holds the job until the first one has sent its stale ack. Only jobs with a
    priority do this, because the others would wait behind the backlog after being reclaimed.
    """

    def wait_for(flag):
        # A fault can interrupt the handover, so a timeout is not an error.
        deadline = time.monotonic() + HANDOVER_SECONDS
        while not part.sees(flag) and time.monotonic() < deadline:
            time.sleep(0.01)

    @part.queue.task
    def run(self, seconds, write_after=None):
        job, worker_id = self.request.vtrr_job, self.request.hostname
        part.say("started", worker_id, job.id, job.token)
        if part.sees(f"overrun-{job.id}"):
            part.flag(f"restarted-{job.id}")
            wait_for(f"acked-{job.id}")
        elif overrun and job.priority and not part.sees("enough"):
            part.flag(f"overrun-{job.id}")
            wait_for(f"restarted-{job.id}")
        if write_after:
            _write(part, job.id, write_after)
        while seconds is None and not part.sees("enough"):
            time.sleep(0.1)
        time.sleep(seconds or 0)
        part.say("finished", worker_id, job.id, job.token)

    return run


def produce(part, *, seed, rate):
    """Enqueue up to ``rate`` jobs a second. A job is accepted once the call has returned."""
    rng = random.Random(seed)
    task = register_task(part)
    numbers = itertools.count()
    while not part.sees("enough"):
        [tenant] = rng.choices([*LIMITS], [*LIMITS.values()])
        markers = [f"{part.number}-{next(numbers)}" for _ in range(rng.choice([1, 1, 1, 4, 12]))]
        jobs = [
            {
                "args": [rng.choice([0.001, 0.001, 0.005, 0.03])],
                "parent_id": marker,
                "priority": int(rng.random() < 0.15),
                "delay": rng.uniform(0, 2) if rng.random() < 0.1 else None,
            }
            for marker in markers
        ]
        next_at = time.monotonic() + len(jobs) / (rate / 5 if part.sees("slow") else rate)
        _enqueue(part, task, tenant, jobs)
        time.sleep(max(0, next_at - time.monotonic()))


def produce_evenly(part):
    """Enqueue a job for each tenant in turn, so that none is idle for long."""
    task = register_task(part)
    for number, tenant in enumerate(itertools.cycle(LIMITS)):
        if part.sees("enough"):
            return
        _enqueue(part, task, tenant, [{"args": [0.02], "parent_id": f"even-{number}"}])
        time.sleep(0.02)


def enqueue_long_jobs(part, *, count):
    jobs = [{"args": [None], "parent_id": f"long-{number}"} for number in range(count)]
    part.say("long jobs", _enqueue(part, register_task(part), "long", jobs))


def enqueue_writers(part, *, count, flag):
    """Enqueue jobs that connect, wait for a flag, and then send one slow INSERT."""
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS writes (job_id text)")
    jobs = [{"args": [0, flag], "parent_id": f"{flag}-{number}"} for number in range(count)]
    part.say("writers", _enqueue(part, register_task(part), "writer", jobs))


def _write(part, job_id, flag):
    try:
        with connection.cursor() as cursor:
            part.say("connected", job_id)
            until(lambda: part.sees(flag), flag)
            cursor.execute("INSERT INTO writes SELECT %s FROM pg_sleep(3)", [job_id])
    except Error as error:
        part.say("query failed", str(error))
        raise


def count_writes(part, *, ids):
    until(lambda: not any(map(part.queue.engine.job, ids)), "the writers to end")
    with connection.cursor() as cursor:
        for job_id in ids:
            cursor.execute("SELECT count(*) FROM writes WHERE job_id = %s", [job_id])
            part.say("writes", job_id, cursor.fetchone()[0])


def _enqueue(part, task, tenant, jobs):
    markers = [job["parent_id"] for job in jobs]
    part.say("publishing", markers)
    try:
        ids = task.queue(tenant, jobs)
    except StoreUnavailable as error:
        part.say("rejected", markers, str(error))
        return []
    part.say("published", [[*pair, None] for pair in zip(markers, ids, strict=True)])
    return ids


def work(part, *, worker_id, concurrency, overrun=False):
    """Run the real worker, and record its leases, runs and acks."""
    queue = part.queue
    journaled = JournaledQueue(queue, part.say, worker_id)

    def exchange(request):
        result = journaled.exchange(request)
        if overrun:
            for outcome in request.outcomes:
                part.flag(f"acked-{outcome.job_id}")
        return result

    register_task(part, overrun=overrun)
    queue.source.exchange, queue.source.renew_many = exchange, journaled.renew_many
    worker = queue.worker(
        concurrency=concurrency, poll_interval=0.05, backoff_interval=0.05, worker_id=worker_id
    )
    worker.install_signal_handlers()
    part.say("begun", worker_id)
    worker.run()


def wait_until_empty(part):
    """Return when the queue is empty or has not shrunk for 30 seconds."""
    smallest, deadline = float("inf"), float("inf")
    while smallest and time.monotonic() < deadline:
        depth = part.queue.depth()
        size = depth.ready + depth.scheduled + depth.leased + JobRecord.objects.count()
        if size < smallest:
            smallest, deadline = size, time.monotonic() + 30
        time.sleep(0.2)


def export(part):
    """Record the store's history and statistics, to be compared with the ledger."""
    while part.queue.archive():
        pass
    fields = ["id", "parent_id", "worker_id", "delivery_count", "timeouts"]
    history = {
        "completed": [*CompletedJob.objects.values(*fields)],
        "failed": [*FailedJob.objects.values(*fields, "reason")],
    }
    counts = {key: value for key, value in part.queue.stats().items() if isinstance(value, int)}
    part.say("exported", history, counts)
