"""What a test's processes do; each function is one role, its keywords are its options."""

from __future__ import annotations

import logging
import os
import random
import signal
from dataclasses import dataclass

import pytest
from django.db import transaction

from tests.engine_calls import finish_and_lease
from tests.races.breakpoints import wrap_step
from tests.races.child import Part
from tests.races.faults import shorten_timeouts
from vtrr_django import RetryPolicy, StoreUnavailable
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind


@dataclass
class Note:
    """A message with nothing to it."""

    number: int = 0


def enqueue_notes(queue, partition_key, count=1):
    """Enqueue ``count`` empty jobs in one call and return their ids."""
    return queue.put_all([{"task": "Note", "args": [{}], "partition_key": partition_key}] * count)


def publish_note(queue, key="a", **options):
    return queue.publish(Note(), partition_key=key, **options)


def run_next(queue, count=6):
    """Lease and ack up to ``count`` jobs, one at a time, and return their ids."""
    ids = []
    for _ in range(count):
        for job in queue.lease():
            ids.append(job.id)
            assert queue.ack(job)
    return ids


class Rollback(Exception):
    """Makes ``atomic()`` roll back."""


# -- leasing by hand ---------------------------------------------------------------


def consume(part: Part, *, n: int = 1) -> None:
    """Lease and ack as fast as possible, until the flag "drain" is set and no job is left."""
    while True:
        last = part.sees("drain")
        jobs = part.queue.lease(n)
        if not jobs and last:
            return
        for job in jobs:
            part.say("run", job.id)
            assert part.queue.ack(job)


def consume_in_one_trip(part: Part, *, n: int = 1) -> None:
    """Do as :func:`consume`, ending and leasing in the same transaction as workers do."""
    held: list[LeasedJob] = []
    while True:
        last = part.sees("drain")
        acks = [Outcome(kind=OutcomeKind.ACK, job_id=j.id, token=j.token) for j in held]
        done, held = finish_and_lease(part.queue.source, acks, n, worker_id=f"trips-{part.number}")
        assert all(done)
        for job in held:
            part.say("run", job.id)
        if not held and last:
            return


def produce(part: Part, *, seed: int, transactions: int, partitions: list[str]) -> None:
    """Enqueue in transactions, some rolled back as a whole, some in part."""
    rng = random.Random(seed)
    alias = part.queue.engine.transaction_alias or "default"

    def publish() -> str:
        return part.queue.publish(Note(), partition_key=rng.choice(partitions))

    for _ in range(transactions):
        kept, undone, undo_all = [], [], rng.random() < 0.2
        try:
            with transaction.atomic(using=alias):
                kept += [publish() for _ in range(rng.randint(1, 4))]
                if rng.random() < 0.3:
                    try:
                        with transaction.atomic(using=alias):
                            undone += [publish(), publish()]
                            raise Rollback
                    except Rollback:
                        pass
                if undo_all:
                    raise Rollback
        except Rollback:
            kept, undone = [], kept + undone
        part.say("enqueued", kept, undone)


def ack_and_die(part: Part) -> None:
    """Lease a job, ack it, and be killed behind the commit of the ack."""
    job = part.queue.lease()[0]

    def die(*args, **kwargs):
        os.kill(os.getpid(), signal.SIGKILL)

    wrap_step(pytest.MonkeyPatch(), part.queue, "update partitions after finish", lambda _: die)
    part.queue.ack(job)


# -- workers -----------------------------------------------------------------------


def work(part: Part, *, max_jobs: int | None = None) -> None:
    """Run a worker whose jobs say "run" and wait for the flag "finish"."""

    @part.queue.handler(policy=RetryPolicy(max_retries=0))
    def note(message: Note) -> None:
        part.say("run", message.number, os.getpid())
        part.wait_for("finish")

    worker = part.queue.worker(poll_interval=0.02, backoff_interval=0.02, max_jobs=max_jobs)
    worker.install_signal_handlers()
    summary = worker.run()
    part.say("summary", summary.jobs, summary.succeeded, summary.lost)


def use_through_an_outage(part: Part) -> None:
    """Use the queue by hand, with no worker around it, before, during and after."""
    shorten_timeouts()
    part.queue.publish(Note())
    part.say("in")
    part.wait_for("away")
    # An enqueue may be cut off behind its commit; Django logs that, and others make it good.
    commits = logging.getLogger("django.db.backends.base")
    commits.disabled = True
    try:
        while True:  # one call may get through
            part.queue.publish(Note())
    except StoreUnavailable:
        part.say("refused")
    part.wait_for("back")
    commits.disabled = False
    for job in part.queue.lease(1000):
        part.say("run", job.id, part.queue.ack(job))
