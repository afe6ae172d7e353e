"""What to think of what was seen of a queue: one function for each finding."""

from __future__ import annotations

from typing import Final

from vtrr_django.domain.durations import duration
from vtrr_django.domain.job import QueueStats
from vtrr_django.health.beat import judge_beat
from vtrr_django.health.probe import Look
from vtrr_django.health.reclaiming import judge_reclaim, longest_silence
from vtrr_django.health.report import Fact, Finding, QueueHealth, Status
from vtrr_django.health.workers import judge_workers

MOST_ON_THEIR_WAY: Final = 10_000
"""Ended jobs that may be on their way to the database: workers take them there each second."""


def judge(look: Look) -> QueueHealth:
    """Return how a queue is. What cannot be known is not judged: the reason is a finding."""
    known, findings = look.problems, []
    for finding in (_backlog, _age, _workers, _reclaim, _outbox, _beat):
        found = finding(look)
        if look.problems != known:
            # A place has gone away in the midst: what it did not tell is not "nothing".
            break
        if found is not None:
            findings.append(found)
    return QueueHealth(queue=look.queue.name, findings=(_store(look), _database(look), *findings))


def _store(look: Look) -> Finding:
    rejected = look.replication_problem()
    depth, problem = look.depth, look.problems[0]
    store = {"orm": "The database", "redis": "Redis"}.get(look.queue.config.engine, "The store")
    if depth is None or problem:
        return _finding("store", "critical", f"The queue cannot be read. {problem}")
    paused = " The queue is paused." if depth.paused else ""
    counts = f"{depth.ready:,} ready, {depth.scheduled:,} scheduled, {depth.leased:,} running"
    state = f"Jobs cannot be enqueued. {rejected}" if rejected else f"{store} is available."
    return _finding(
        "store",
        "critical" if rejected else "ok",
        f"{state} Jobs: {counts}.{paused}",
        paused=depth.paused,
        ready=depth.ready,
        scheduled=depth.scheduled,
        leased=depth.leased,
        partitions_waiting=depth.partitions_waiting,
        oldest_wait_seconds=depth.oldest_wait_seconds,
    )


def _database(look: Look) -> Finding:
    alias, problem = look.queue.config.database, look.problems[1]
    if problem:
        return _finding(
            "database",
            "critical",
            f"The statistics in database {alias!r} are unavailable, so workers and reclaim were "
            f"not checked. {problem}",
            database=alias,
        )
    return _finding(
        "database", "ok", f"The statistics in database {alias!r} are available.", database=alias
    )


# -- thresholds ------------------------------------------------------------------------


def _backlog(look: Look) -> Finding | None:
    depth, most = look.depth, look.queue.config.health_max_ready
    if depth is None or most is None:
        return None
    told, more = f"Ready jobs: {depth.ready:,}. HEALTH_MAX_READY is {most:,}.", ""
    if depth.paused:
        more = "The queue is paused. "
    late = depth.ready > most and not depth.paused
    return _finding(
        "backlog",
        "critical" if late else "ok",
        more + told,
        ready=depth.ready,
        limit=most,
    )


def _age(look: Look) -> Finding | None:
    depth, most = look.depth, look.queue.config.health_max_wait
    if depth is None or most is None:
        return None
    more = "The queue is paused. " if depth.paused else ""
    wait = _oldest_wait(look, depth, most)
    told = f"{more}The oldest ready job has waited {duration(wait)}, excluding paused tenants."
    return _finding(
        "age",
        "critical" if wait > most and not depth.paused else "ok",
        f"{told} HEALTH_MAX_WAIT is {duration(most)}.",
        oldest_wait_seconds=wait,
        limit_seconds=most,
    )


def _oldest_wait(look: Look, depth: QueueStats, most: float) -> float:
    wait = depth.oldest_wait_seconds
    if depth.paused or wait <= most:
        return wait
    # A tenant that is paused waits for as long as somebody wants it to.
    return max((look.waited(one) for one in look.waiting if not one.paused), default=0.0)


# -- what the figures tell -------------------------------------------------------------


def _workers(look: Look) -> Finding | None:
    depth, totals = look.depth, look.totals
    return None if depth is None or totals is None else judge_workers(look, depth, totals)


def _reclaim(look: Look) -> Finding | None:
    depth, totals = look.depth, look.totals
    return None if depth is None or totals is None else judge_reclaim(look, depth, totals)


def _outbox(look: Look) -> Finding | None:
    """Judge how jobs that have ended in Redis get into the database; None: they are in it."""
    depth = look.depth
    if depth is None or depth.outbox is None:
        return None
    count, seconds, limit = depth.outbox, depth.outbox_seconds, longest_silence(look)
    facts: dict[str, Fact] = {"jobs": count, "oldest_seconds": seconds, "limit_seconds": limit}
    if not count:
        return _finding(
            "outbox", "ok", "All finished jobs have been written to the history.", **facts
        )
    told = (
        f"Finished jobs not yet written to the history: {count:,}. The oldest finished "
        f"{duration(seconds)} ago."
    )
    if seconds <= limit and count <= MOST_ON_THEIR_WAY:
        return _finding("outbox", "ok", told, **facts)
    return _finding(
        "outbox",
        "warning",
        f"{told} Check the worker log for database errors, or run vtrr_reclaim.",
        **facts,
    )


def _beat(look: Look) -> Finding | None:
    return None if look.totals is None else judge_beat(look, look.totals)


def _finding(name: str, status: Status, sentence: str, **facts: Fact) -> Finding:
    return Finding(id=name, status=status, sentence=sentence, facts=facts)
