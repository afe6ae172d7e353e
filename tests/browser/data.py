"""What the tests put into queues."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pytest

from tests.contract.jobs import job
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.job import JobInfo, LeasedJob
from vtrr_django.queues.limits.plans import declared_shares
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.stats.writer import MINUTE, TOP_BACKLOGS, Writer, floor

both_engines = pytest.mark.parametrize("queue", ["orm", "redis"], indirect=True)

BIDI = "\u202egpj.exe\u2066\u2067\u200f\u061c"
"""Marks that turn the direction of text."""

HOSTILE = (
    "</pre><script>alert(1)</script>",
    '"><img src=x onerror=alert(1)>',
    f"'{BIDI}{{{{ 7 }}}}%s",
)
"""Names that are not to be taken at their word."""

IDS = ("</pre><script>alert(1)</script>", '"><img/src=x/onerror=alert(1)>', "..", "W" * 64)
"""Ids as hostile as these names."""

LONG_NAME = "W" * 255
"""As wide as a name gets, with no place to break it."""

LONG = 20_000
"""Characters of a long text."""


def payload(*args: Any, **kwargs: Any) -> str:
    """Return the payload of a job."""
    return json.dumps({"args": args, "kwargs": kwargs})


def put(queue: Queue, *partition_keys: str, **fields: Any) -> list[str]:
    """Enqueue a job for each of these partitions; return the ids."""
    shares = declared_shares(queue.config.shares, set(partition_keys))
    return queue.engine.enqueue([job(key, **fields) for key in partition_keys], shares)


def fail(
    queue: Queue, *partition_keys: str, reason: str | BaseException = "it broke", **fields: Any
) -> list[str]:
    """Make a failed job for each of these partitions; return the ids.

    Nothing else may wait in the queue.
    """
    ids = put(queue, *partition_keys, **fields)
    leased = take(queue, len(ids))
    assert {one.id for one in leased} == set(ids)
    for one in leased:
        assert queue.fail(one, reason)
    queue.archive()
    return ids


def complete(queue: Queue, *partition_keys: str, **fields: Any) -> list[str]:
    """Run a job for each of these partitions; return the ids. Nothing else may wait."""
    ids = put(queue, *partition_keys, **fields)
    leased = take(queue, len(ids))
    assert {one.id for one in leased} == set(ids)
    for one in leased:
        assert queue.ack(one)
    queue.archive()
    return ids


def take(queue: Queue, n: int, worker_id: str = "worker-1") -> Sequence[LeasedJob]:
    """Lease jobs."""
    return queue.lease(n, worker_id)


def waiting(queue: Queue, state: str = "ready") -> list[JobInfo]:
    """Return the live jobs in one state."""
    return queue.jobs(state, limit=1000).jobs


def fill_with_hostile(queue: Queue, names: Sequence[str]) -> None:
    """Put jobs with untrusted names into a queue, in every state."""
    long = (BIDI + "W" * 97 + "</pre><script>alert(1)</script>") * (LONG // 128)
    for number, name in enumerate(names):
        job_id = IDS[number]
        fields = {"task_name": name, "given_id": True, "payload": payload(name, long)}
        common = {"parent_id": IDS[number], "msg_id": name}
        complete(queue, name, id=job_id, **fields)
        fail(queue, name, id=f"f{job_id}"[:64], **fields, **common, reason=long)
    raised = ValueError(long)
    fail(queue, names[0], reason=raised)
    for number, name in enumerate(names):
        fields = {"task_name": name, "given_id": True, "payload": payload(name, long)}
        put(queue, name, id=f"l{IDS[number]}"[:64], **fields)
        [begun] = take(queue, 1, name)
        queue.retry(begun, reason=long)
        take(queue, 1, name)
    for number, name in enumerate(names):
        fields = {"task_name": name, "given_id": True, "payload": payload(name, long)}
        put(queue, name, id=f"r{IDS[number]}"[:64], **fields)
        put(queue, name, id=f"s{IDS[number]}"[:64], **fields, delay=3600)
        queue.pause(name)
    queue.measure(names[0])


def measure_now(queue: Queue) -> None:
    """Note how the queue stands in this minute, though a server may have done so before."""
    queue.measure("worker-1")
    minute = to_microseconds(floor(queue.figures.totals().now, MINUTE))
    keeper = Writer(queue.name, Store(queue.config.database))
    keeper.save_sample(minute, queue.depth(), queue.partitions(limit=TOP_BACKLOGS))
