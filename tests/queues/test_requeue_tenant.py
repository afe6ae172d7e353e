"""Requeuing one tenant's failed jobs, with Queue.requeue() and vtrr_requeue --partition."""

import pytest
from django.core.management import CommandError

from tests.contract.jobs import haunt, kill, outcome, put
from tests.errors import invalid
from tests.management.manage import call
from tests.management.output import numbers
from vtrr_django import StoreUnavailable
from vtrr_django.domain.job import OutcomeKind

sqlite_only = pytest.mark.stores("sqlite")


def fail_ready(queue):
    queue.finish([outcome(OutcomeKind.FAIL, job) for job in queue.lease(1000)])


def failed(queue, *tenants):
    """Create one failed job for each tenant, in order, and return the ids."""
    return [kill(queue.engine, tenant)[0] for tenant in tenants]


def command(queue, *arguments):
    return call("vtrr_requeue", "--queue", queue.name, *arguments)


def test_only_the_tenants_jobs_are_requeued_oldest_first(make_queue):
    queue = make_queue(SHARES={"acme": 3})
    _, _, first, blank, *rest = failed(queue, "ACME", "acme ", "acme", "", "acme", "acme")
    with invalid("partition_key"):
        queue.requeue([first], partition_key="")
    with invalid("partition_key"):
        queue.requeue(partition_key=True)
    assert queue.requeue(partition_key="acme", limit=1) == [first]
    assert queue.requeue(partition_key="acme") == rest
    assert queue.requeue(partition_key="acme") == []
    assert queue.requeue(partition_key="") == [blank]
    assert [(one.ready, one.share) for one in queue.partitions("acme")] == [(3, 3)]
    assert queue.stats()["failed"] == 2


@sqlite_only
def test_skipped_jobs_do_not_count_toward_the_limit(store, make_queue):
    queue = make_queue()
    first, _ = failed(queue, "acme", "acme")
    haunt(store, queue.engine, first, put(queue.engine, "acme", "acme"))
    assert queue.requeue(partition_key="acme", limit=1) == [first]


@sqlite_only
def test_jobs_that_fail_again_and_an_outage(make_queue, monkeypatch):
    queue = make_queue()
    failed(queue, "acme", "acme", "acme")
    requeue, calls = queue.engine.requeue, []

    def requeue_and_fail(ids, **options):
        calls.append(ids)
        if len(calls) == 4:
            raise StoreUnavailable
        done = requeue(ids, **options)
        fail_ready(queue)
        return done

    monkeypatch.setattr("vtrr_django.queues.requeue._CHUNK", 2)
    monkeypatch.setattr(queue.engine, "requeue", requeue_and_fail)
    assert numbers(command(queue, "--partition=acme")) == [3]
    with pytest.raises(StoreUnavailable) as caught:
        queue.requeue(partition_key="acme")
    assert caught.value.done == 2


@sqlite_only
def test_command(make_queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.requeue._CHUNK", 2)
    queue = make_queue()
    other, *_ = failed(queue, "other", "", *["acme"] * 4)
    with pytest.raises(CommandError, match="--tenant"):
        command(queue, other, "--partition=")
    assert numbers(command(queue, "--partition=acme", "--limit=1")) == [1]
    assert numbers(command(queue, "--partition=acme", "--all")) == [3]
    assert numbers(command(queue, "--partition=")) == [1]
    output = command(queue, "--partition=acme")
    assert "no failed jobs" in output
    assert "acme" in output
    assert queue.requeue() == [other]
