"""Check that the locks which jobs are waiting for are being passed on."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from vtrr_django.conf import get_settings
from vtrr_django.db.store import Store
from vtrr_django.domain.job import QueueStats
from vtrr_django.domain.job.locks import Request, Stage
from vtrr_django.domain.job.states import State
from vtrr_django.health.probe import Probe
from vtrr_django.health.report import Finding, finding
from vtrr_django.queues.locks.removed_queues import advice
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.stats.durations import duration

_MAX_PAGES: Final = 50
_MAX_TENANTS: Final = 20


def locks_finding(probe: Probe, depth: QueueStats) -> Finding | None:
    """Report a lock that a removed queue holds, or that exceeds ``HEALTH_MAX_WAIT``."""
    if depth.paused or not depth.scheduled:
        return None
    stall = _longest_stall(probe)
    job = probe.query_database(probe.queue.locks.removed_queues.blocking_job, "reading locks")
    if job is None:
        return stall
    if stall is not None:
        return replace(stall, sentence=f"{stall.sentence} {advice(job.queue)}")
    message = f"Jobs are waiting for a lock that job {job.id} of queue {job.queue} holds."
    return finding("locks", "warning", f"{message} {advice(job.queue)}", removed_queue=job.queue)


def _longest_stall(probe: Probe) -> Finding | None:
    queue, limit = probe.queue, probe.queue.config.health_max_wait
    if limit is None:
        return None
    stalls = probe.query_database(lambda: _stalls(queue, limit), "reading locks") or []
    for seconds, holder in stalls[:_MAX_TENANTS]:
        if not probe.query_store(partial(_is_exempt, probe, holder), "reading a lock's holder"):
            message = (
                f"Jobs have waited {duration(seconds)} for a lock that job {holder.id} of queue "
                f"{holder.queue} holds. HEALTH_MAX_WAIT is {duration(limit)}."
            )
            hint = probe.query_database(
                partial(queue.locks.other_store_hint, [holder]), "reading locks"
            )
            message += f" {hint}" if hint else ""
            return finding("locks", "critical", message, wait_seconds=seconds, limit_seconds=limit)
    return None


def _stalls(queue: Queue, limit: float) -> list[tuple[float, Request]]:
    """Return the seconds and the holder of each tenant's longest stall, longest first."""
    now, stalls = Store(queue.config.database).now(), []
    for digests in islice(queue.locks.pages(Stage.WAITING), _MAX_PAGES):
        for requests in queue.locks.of_locks(digests).values():
            holders = [one for one in requests if one.is_holder]
            waiting = [one for one in requests if one.stage == Stage.WAITING]
            if holders and waiting:  # A lock has no holder while it is being passed on.
                seconds = (now - max(one.changed_at for one in (*holders, waiting[0]))) / 1e6
                stalls += [(seconds, holders[0])] if seconds > limit else []
    longest = {holder.partition_key: (seconds, holder) for seconds, holder in sorted(stalls)}
    return sorted(longest.values(), reverse=True)


def _is_exempt(probe: Probe, holder: Request) -> bool:
    """Return whether the holder only waits for a pause, a rate or a throttle."""
    engine = probe.queue.engine
    if _is_set_aside(probe.queue, holder):
        return True
    tenants = engine.partitions(partition_key=holder.partition_key)
    if any(one.paused for one in tenants):
        return True
    is_limited = probe.limits is not None and probe.limits.rate_limited
    is_limited = is_limited or any(one.rate_limited for one in tenants)
    return is_limited and engine.job_states([holder.id]).get(holder.id) is State.READY


def _is_set_aside(queue: Queue, holder: Request) -> bool:
    if holder.queue != queue.name and holder.queue not in get_settings().queues:
        return False
    job = queue.sibling(holder.queue).engine.job(holder.id)
    return job is not None and job.is_set_aside
