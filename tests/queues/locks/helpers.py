"""Enqueue and run jobs that have a label as their only argument."""

from contextlib import contextmanager
from unittest import mock

from vtrr_django.db.procedures import Procedures
from vtrr_django.models import LockRequest
from vtrr_django.queues.locks.queue_locks import QueueLocks


def put(queue, labels, **options):
    """Enqueue a job for each label in one call, and return their ids."""
    common = {"task": "work", "partition_key": "a", "lock": "x", **options}
    return queue.put_all([{"args": [label], **common} for label in labels])


def take(queue, labels):
    """Lease all jobs that may start, which must have these labels."""
    jobs = sorted(queue.lease(1000), key=lambda job: job.args)
    assert [job.args[0] for job in jobs] == list(labels)
    return jobs


def run(queue, *rounds):
    """Check that the remaining jobs start in these groups, and leave nothing behind."""
    for labels in rounds:
        for job in take(queue, labels):
            assert queue.ack(job)
    depth = queue.depth()
    assert (depth.ready, depth.scheduled, depth.leased, requests(queue).count()) == (0, 0, 0, 0)


def requests(queue):
    return LockRequest.objects.using(queue.config.database).filter(queue=queue.name)


@contextmanager
def crashing():
    """Skip everything that follows the change of a job, as if the process had died then."""
    # A procedure would pass on the lock in the outcome's own transaction.
    with (
        mock.patch.object(QueueLocks, "after_commit"),
        mock.patch.object(Procedures, "usable", False),
    ):
        yield
