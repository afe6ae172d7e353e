"""Count the jobs of a queue and its partitions."""

from __future__ import annotations

import heapq
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import datetime
from itertools import islice
from typing import Any

from vtrr_django.db.fields import from_microseconds, to_microseconds
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import Due, LeasedJob, PartitionStats, QueueStats
from vtrr_django.domain.job.stores import Inventory, tenant_settings
from vtrr_django.domain.job.task_pauses import TaskPauses, decode_pauses
from vtrr_django.domain.leasing.limits import SLACK, availability
from vtrr_django.domain.leasing.steps_turns import MAX_WAITING, Standing, Standings
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.partition_rows import NO_JOBS, decode_settings, read_partitions

_SCAN_COUNT = 1000


def depth(commands: Commands, *, count_ended: bool = False) -> QueueStats:
    """Count live jobs. ``count_ended`` adds the finished jobs that are not in the history yet."""
    values = map(text, commands.run("stats"))
    paused, ready, scheduled, leased, waiting, since, now, throttled_until, *rest = values
    quiet_until, tasks, completed, failed, *entry_ids = rest
    milliseconds = [int(entry_id.partition("-")[0]) for entry_id in entry_ids if entry_id]
    stats = QueueStats(
        paused=paused == "1",
        ready=int(ready),
        scheduled=int(scheduled),
        leased=int(leased),
        partitions_waiting=int(waiting),
        oldest_ready_at=_timestamp(since),
        now=from_microseconds(int(now)),
        outbox=int(completed) + int(failed),
        outbox_since=from_microseconds(min(milliseconds) * 1000) if milliseconds else None,
        task_pauses=decode_pauses(tasks),
        is_recovering=quiet_until == throttled_until and int(quiet_until or 0) > int(now),
        **availability(0, int(throttled_until or 0), int(now)),
    )
    return replace(stats, completed=int(completed), failed=int(failed)) if count_ended else stats


def due(commands: Commands, depth: QueueStats) -> Due:
    """Return whether pauses or limits block all ready jobs, and if a scheduled job is overdue."""
    keys = commands.keys
    now = 0 if depth.now is None else to_microseconds(depth.now)
    candidates, overdue, blocked, unblocked = commands.read(
        ("ZCARD", keys["queue"]),
        ("ZCOUNT", keys["scheduled"], "-inf", repr(now / 1_000_000)),
        ("ZCARD", keys["blocked"]),
        ("ZCOUNT", keys["blocked"], "-inf", now - SLACK),
    )
    held = depth.ready > 0 and not candidates and not unblocked
    return Due(held=held, overdue=overdue > 0, rate_limited=held and blocked > 0)


def count_waiting(commands: Commands, keys: Sequence[str]) -> dict[str, int]:
    """Count each partition's waiting jobs. A record starts with "leased ready scheduled"."""
    counts = {}
    for chunk in chunked(keys, _SCAN_COUNT):
        records = commands.call("HMGET", commands.keys["partition"], *chunk)
        for key, record in zip(chunk, records, strict=True):
            counts[key] = sum(map(int, text(record or b"").split(" ")[1:3]))
    return counts


def standings(
    commands: Commands, keys: Collection[str], job: LeasedJob | None
) -> tuple[Standings, TaskPauses]:
    """Return the result of ``Engine.standings()``, and the paused tasks."""
    lease = ("", "") if job is None else (job.id, job.token)
    paused, waiting, tasks, *details = commands.run("standings", MAX_WAITING, *lease, *keys)
    found = Standings(set(map(text, paused)), list(map(_standing, chunked(waiting, 6))))
    if details:
        own, charged, now = details
        found = found._replace(own=_standing(own), charged=float(charged), virtual_time=float(now))
    return found, decode_pauses(text(tasks))


def _standing(fields: Sequence[bytes]) -> Standing:
    key, tag, share, held, quick, head_id = map(text, fields)
    return Standing(key, float(tag), float(share), int(held), quick == "1", head_id)


def read_hash(commands: Commands, kind: str, field: str | None = None) -> dict[str, str]:
    """Read one field of a hash, or all of them in chunks."""
    if field is not None:
        value = commands.call("HGET", commands.keys[kind], field)
        return {} if value is None else {field: text(value)}
    cursor, values = 0, {}
    while True:
        cursor, reply = commands.call("HSCAN", commands.keys[kind], cursor, "COUNT", _SCAN_COUNT)
        for key, value in reply.items() if isinstance(reply, dict) else chunked(reply, 2):
            if not (name := text(key)).startswith("\0"):  # The markers of intact.lua.
                values[name] = text(value)
        if int(cursor) == 0:
            return values


def partitions(
    commands: Commands, config: QueueConfig, partition_key: str | None, limit: int
) -> list[PartitionStats]:
    """Return the statistics of one partition, or of the ``limit`` with the most ready jobs."""
    if partition_key is None:
        rows = read_partitions(commands, _busiest(commands, limit))
        return [row.stats(config) for row in rows]
    [row] = read_partitions(commands, [partition_key])
    return [row.stats(config)] if limit and row.is_listed else []


def _busiest(commands: Commands, limit: int) -> list[str]:
    """Return the keys of the partitions with jobs, followed by those that only have settings."""
    ranks, idle = [], []
    for key, record in read_hash(commands, "partition").items():
        if record.startswith(NO_JOBS):
            idle.append(key)
        else:
            ranks.append((-int(record.split(" ", 2)[1]), key))
    keys = [key for _, key in heapq.nsmallest(limit, ranks)]
    if idle and len(keys) < limit:
        stored = read_hash(commands, "settings").keys() | read_hash(commands, "limits").keys()
        rows = read_partitions(commands, sorted(stored.intersection(idle)))
        keys += islice((row.key for row in rows if row.is_listed), limit - len(keys))
    return keys


def paused_partitions(commands: Commands, keys: Sequence[str]) -> set[str]:
    """Return those partitions that are paused."""
    return {row.key for row in read_partitions(commands, keys) if row.settings.paused}


def operator_settings(commands: Commands, only: str | None = None) -> dict[str, dict[str, Any]]:
    """Return what operators have set for each tenant, or for ``only`` one."""
    settings, limits = read_hash(commands, "settings", only), read_hash(commands, "limits", only)
    tenants = {}
    for key in settings.keys() | limits.keys():
        own = decode_settings(settings.get(key, ""), limits.get(key, ""))
        limit, rate = own.limits.in_flight_limit, own.limits.rate
        if values := tenant_settings(own.paused, own.share, limit, rate):
            tenants[key] = values
    return tenants


def inventory(commands: Commands) -> Inventory:
    """Count the jobs, and list the settings that operators have made."""
    stats = depth(commands)
    return Inventory(
        ready=stats.ready,
        scheduled=stats.scheduled,
        leased=stats.leased + (stats.outbox or 0),  # The database doesn't know that those ended.
        paused=stats.paused,
        tenants=operator_settings(commands),
    )


def _timestamp(microseconds: str) -> datetime | None:
    return from_microseconds(int(microseconds)) if microseconds else None
