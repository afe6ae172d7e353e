"""Ways in which a queue's Redis or a web process fails."""

import re
from contextlib import contextmanager, suppress
from io import StringIO
from unittest import mock

import pytest
from django.core.management import CommandError, call_command
from django.db import OperationalError, connection, connections, transaction

from vtrr_django import get_queue
from vtrr_django.db.transactions import take_callbacks
from vtrr_django.models import JobRecord
from vtrr_django.queues.enqueuing.unsent.pending import count

concurrent = pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer.")
once = pytest.mark.skipif(connection.vendor != "sqlite", reason="The database doesn't matter.")


class Killed(BaseException):
    pass


@contextmanager
def down(server):
    server.kill()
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
        mock.patch("vtrr_django.queues.enqueuing.unsent.saving.complete", side_effect=Killed),
        transaction.atomic(),
    ):
        yield


def flush(server):
    with server.client() as client:
        client.flushall()


def evict(server, key):
    with server.client() as client:
        assert client.delete(f"vtrr:unsent:{key}")


def snapshot(server):
    """Save an RDB file, and return a function that restarts the server from it."""
    with server.client() as client:
        client.save()
    data = (server.folder / "dump.rdb").read_bytes()

    def restart():
        server.kill()
        (server.folder / "dump.rdb").write_bytes(data)
        server.start()

    return restart


@contextmanager
def database_down():
    def refuse(*args):
        raise OperationalError("server closed the connection unexpectedly")

    with mock.patch.object(type(connections["default"]), "get_new_connection", refuse):
        connection.close()
        yield


def recover(queue, clock):
    """Do maintenance, and skip the time in which workers can report their running jobs."""
    queue.reclaim()
    clock.advance(61)


def recover_by_leasing(queue, clock):
    """Like :func:`recover`, without maintenance. The first lease must start no job."""
    assert queue.lease() == []
    clock.advance(61)


def drain(queue):
    """Run all jobs that may start, check that no record is left, and return their labels."""
    labels = []
    while jobs := queue.lease(1000):
        assert all(map(queue.ack, jobs))
        labels += [job.args[0] for job in jobs]
    queue.archive()
    assert records() == 0
    return labels


def restores(caplog):
    """Return the count of each restore that was logged."""
    found = re.findall(r"Redis lost data of queue \S+ Restored (\d+) jobs? from", caplog.text)
    return list(map(int, found))


def output(*command):
    out = StringIO()
    with suppress(CommandError):  # A queue is unavailable.
        call_command(*command, stdout=out, stderr=out)
    return out.getvalue()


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
