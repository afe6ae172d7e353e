"""Ways in which a queue's Redis or a web process fails."""

from contextlib import contextmanager, suppress
from unittest import mock

from django.db import connection, transaction
from vtrr_django.engines.shared.unsent import CLAIM_SECONDS

from vtrr_django import get_queue
from vtrr_django.db.transactions import take_callbacks
<<<<<<< HEAD
from vtrr_django.models import UnsentJob

CLAIM_EXPIRY = CLAIM_SECONDS + 5
=======
from vtrr_django.models import JobRecord
from vtrr_django.queues.unsent import count
>>>>>>> f637cb4b (Port the tests of unsent jobs to job records)


class Killed(BaseException):
    pass


@contextmanager
def down(server):
    server.stop()
    try:
        yield
    finally:
        server.start()


@contextmanager
def frozen(server):
    server.freeze()
    try:
        yield
    finally:
        server.thaw()


@contextmanager
def killed_before_the_push():
    """Commit a transaction, but run none of its callbacks."""
    with transaction.atomic():
        yield
        take_callbacks(connection)


@contextmanager
def killed_after_the_push():
    """Commit a transaction, and stop as soon as Redis has its first jobs."""
    with (
        suppress(Killed),
        mock.patch("vtrr_django.enqueuing.unsent.saving.complete", side_effect=Killed),
        transaction.atomic(),
    ):
        yield


def put(queue, labels, **options):
    """Enqueue a job for each label in one call, and return their ids."""
    common = {"task": "work", "partition_key": "a", **options}
    return queue.put_all([{"args": [label], **common} for label in labels])


def ready(queue, key="a"):
    """Return the labels of a tenant's ready jobs, in order."""
    return [queue.find(job.id).args[0] for job in queue.jobs(partition_key=key, limit=1000).jobs]


def unsent():
    """Count the jobs that Redis lacks."""
    return count(get_queue("unsent"), None)


def records():
    return JobRecord.objects.count()
