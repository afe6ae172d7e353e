"""Describe queues and tenants in the commands' output."""

from __future__ import annotations

from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.queue import Queue


def describe_scope(key: str | None, queue: Queue) -> str:
    """Return ``tenant KEY in queue NAME``, or ``queue NAME``."""
    return f"queue {queue.name}" if key is None else f"tenant {quoted(key)} in queue {queue.name}"


def describe_throttle(stats: PartitionStats | QueueStats) -> str:
    """Return ``throttled until TIME``, or "" if the tenant or queue isn't throttled."""
    end = stats.throttled_until
    return "" if end is None else f"throttled until {end:%Y-%m-%d %H:%M:%S} UTC"


def describe_recovery(queue: str, stats: QueueStats) -> str:
    """Return a sentence about the wait after Redis has lost data, or "" if there is none."""
    if not stats.is_recovering:
        return ""
    return (
        f"Redis has restarted or lost data. Queue {queue} starts jobs again at "
        f"{stats.throttled_until:%Y-%m-%d %H:%M:%S} UTC, once workers have reported theirs."
    )


def quoted(key: str) -> str:
    """Return a tenant key in quotes, with invisible characters escaped."""
    return '""' if key == "" else repr(str(key))


def display_key(key: str) -> str:
    """Return a tenant key for a table. It is quoted only if it is empty or has outer spaces."""
    return key if key and key == key.strip() else quoted(key)


def count_waiting(queue: Queue, key: str | None) -> tuple[int, int]:
    """Return the numbers of ready and scheduled jobs of a queue or tenant."""
    if key is None:
        stats = queue.depth()
        return stats.ready, stats.scheduled
    tenants = queue.partitions(key)
    return sum(tenant.ready for tenant in tenants), sum(tenant.scheduled for tenant in tenants)


def describe_backlog(queue: Queue, key: str | None) -> str:
    """Describe the waiting jobs after an action. A failure to count them isn't an error."""
    try:
        ready, scheduled = count_waiting(queue, key)
        missing = unsent.count(queue, key)
    except StoreUnavailable as error:
        return f"Could not count the waiting jobs: {error}"
    more = f", {missing:,} unsent" if missing else ""
    return f"Waiting jobs: {ready:,} ready, {scheduled:,} scheduled{more}."


PRUNE_PROGRESS = ("finished job", "removed")


def prune_history(queue: Queue) -> str:
    """Prune a queue's history and describe the result."""
    removed = queue.prune()
    return (
        f"Removed {pluralize(removed['completed'], 'completed job')} and "
        f"{pluralize(removed['failed'], 'failed job')} from queue {queue.name}."
    )


def printable(text: str, length: int = 500) -> str:
    """Return the start of a text on one line, without characters that control the terminal."""
    text = "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)
    return text if len(text) <= length else f"{text[:length]}..."
