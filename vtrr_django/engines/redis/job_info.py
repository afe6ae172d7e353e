"""Build JobInfo objects from a queue's hashes, tolerating corrupt values."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from itertools import compress
from typing import Any, NamedTuple

from vtrr_django.db.fields import from_microseconds
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.msg_ids import given_msg_id
from vtrr_django.domain.job.states import State
from vtrr_django.engines.redis import codec
from vtrr_django.engines.redis.commands import Commands

_HASHES = ("meta", "details", "timeouts", "lease_info")


class JobRef(NamedTuple):
    """A job in a listing.

    ``score`` is its due time or lease expiry in seconds, if it has one. ``partition_key`` is the
    fallback for a corrupt ``meta`` record.
    """

    id: str
    score: float | None = None
    partition_key: str = ""

    @property
    def order(self) -> tuple[float, str]:
        return self.score or 0.0, self.id


def read_jobs(commands: Commands, state: State, found: Sequence[JobRef]) -> list[JobInfo]:
    """Read the jobs in ``found``, omitting any that have since been leased or removed."""
    if not found:
        return []
    keys, ids = commands.keys, [ref.id for ref in found]
    replies = commands.read(*(("HMGET", keys[key], *ids) for key in (_tasks_of(state), *_HASHES)))
    return [
        decode_job(commands.queue, state, ref, task, records)
        for ref, task, *records in zip(found, *replies, strict=True)
        if task is not None
    ]


def read_enqueue_times(
    commands: Commands, state: State, found: Sequence[JobRef], tasks: Collection[str]
) -> dict[str, datetime | None]:
    """Return when jobs were enqueued. Only ``tasks``, if it has any, needs their payloads."""
    ids = [ref.id for ref in found]
    if ids and tasks:
        [stored] = commands.read(("HMGET", commands.keys[_tasks_of(state)], *ids))
        ids = list(compress(ids, (codec.split_task(as_text(one))[0] in tasks for one in stored)))
    if not ids:
        return {}
    [metas] = commands.read(("HMGET", commands.keys["meta"], *ids))
    times = {
        job_id: _timestamp(_read_meta(as_text(meta), "")[3])
        for job_id, meta in zip(ids, metas, strict=True)
        if meta is not None
    }
    # A job without that record has usually been removed, but it may also be corrupt.
    others = [JobRef(job_id) for job_id in ids if job_id not in times]
    return times | {job.id: job.enqueued_at for job in read_jobs(commands, state, others)}


def _tasks_of(state: State) -> str:
    return "inflight_task" if state is State.LEASED else "task"


def decode_job(
    queue: str, state: State, found: JobRef, task: bytes, records: Sequence[bytes | None]
) -> JobInfo:
    """Build a JobInfo from a job's task JSON and its meta, details, timeouts and lease records."""
    meta, details, timeouts, lease = map(as_text, records)
    task_name, payload = codec.split_task(as_text(task))
    key, weight, priority, created, joined = _read_meta(meta, found.partition_key)
    deliveries, parent_id, msg_id = codec.read_details(details)
    score = None if found.score is None else _timestamp(found.score * 1e6)
    leased_at, worker = _read_lease(lease) if state is State.LEASED else (None, None)
    return JobInfo(
        id=found.id,
        queue=queue,
        state=state,
        task_name=task_name,
        payload=payload,
        partition_key=key,
        weight=weight,
        priority=priority,
        delivery_count=deliveries,
        timeouts=int(timeouts) if timeouts.isdecimal() else 0,
        msg_id=given_msg_id(msg_id, payload),
        parent_id=parent_id,
        enqueued_at=_timestamp(created),
        ready_at=score if state is State.SCHEDULED else _timestamp(joined),
        worker_id=worker,
        leased_at=leased_at,
        lease_expires_at=score if state is State.LEASED else None,
        postponement=None if state is State.LEASED else lease.split(" ", 2)[-1] or None,
    )


def as_text(value: Any) -> str:
    """Decode a reply, replacing invalid bytes. A missing value becomes ""."""
    return "" if value is None else bytes(value).decode("utf-8", "replace")


def _read_meta(meta: str, partition_key: str) -> tuple[str, int, int, int, int]:
    try:
        return codec.read_meta(meta)
    except ValueError:
        return partition_key, 1, 0, 0, 0


def _read_lease(info: str) -> tuple[datetime | None, str | None]:
    claimed, _, rest = info.partition(" ")
    worker = rest.partition(" ")[2]
    return _timestamp(int(claimed) if claimed.isdecimal() else 0), worker or None


def _timestamp(microseconds: float) -> datetime | None:
    """Convert microseconds to a datetime, or to None if the value is 0 or out of range."""
    try:
        return from_microseconds(round(microseconds)) if microseconds else None
    except (OverflowError, ValueError):
        return None
