"""Translate between the engine's values and the JSON of its procedures."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.procedures import Procedures
from vtrr_django.db.store import Store
from vtrr_django.domain.attempts import encode_error
from vtrr_django.domain.job import NewJob, Outcome, OutcomeKind
from vtrr_django.domain.job.locks import may_free_lock
from vtrr_django.domain.job.postponement import encode_postponement
from vtrr_django.domain.job.task_pauses import decode_pauses
from vtrr_django.domain.leasing.request import LeaseRequest, assign_slots
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.rates import SECOND, Rate
from vtrr_django.engines.sql.arrivals import Arrivals
from vtrr_django.engines.sql.overlap import Stall
from vtrr_django.engines.sql.procedures.source import prefix


def queue_procedures(store: Store, name: str, config: QueueConfig) -> Procedures:
    """Return an object that calls the stored procedures with one queue's settings."""
    limit, rate = config.partition_limit, config.partition_rate
    settings = {
        "queue": name,
        "measured": config.cost == "runtime",
        "counts_slots": config.counts_slots,
        "locks_queue": config.locks_queue,
        "has_limits": any(one is not None for one in (limit, rate, config.partition_cap)),
        "has_plans": config.has_plans,
        "limit": limit if isinstance(limit, int) else None,
        "limit_varies": not isinstance(limit, int | None),
        "cap": config.partition_cap,
        "rate": encode_rate(rate) if isinstance(rate, Rate) else None,
        "rate_varies": not isinstance(rate, Rate | None),
        "keeps_completed": config.completed_retention != 0,
        "reruns": config.rerun_finished_ids,
    }
    if config.limit is not None:
        settings["queue_limit"] = config.limit
    return Procedures(store, prefix, settings)


def encode_rate(rate: Rate) -> str:
    """Return a PostgreSQL array of a rate's interval and burst, and 1 if it is by weight."""
    return _array([rate.interval, rate.burst, *([1] if rate.by_weight else [])])


def _array(numbers: Sequence[int]) -> str:
    return f"{{{','.join(map(str, numbers))}}}"


def encode_job(job: NewJob) -> list[Any]:
    """Return a job as the JSON array that ``enqueue.sql`` expects."""
    return [
        *(job.id, job.partition_key, job.task_name, job.payload, job.weight, -job.priority),
        *(job.msg_id, job.parent_id, job.delivery_count, round((job.delay or 0.0) * SECOND)),
        None if job.due_at is None else to_microseconds(job.due_at),
    ]


def encode_exchange(
    config: QueueConfig, request: LeaseRequest, arrivals: Arrivals | None
) -> dict[str, Any]:
    """Return the ``finish_and_lease`` procedure's argument. ``arrivals`` has new jobs, if read."""
    encoded = [_encode_outcome(index, one) for index, one in enumerate(request.outcomes)]
    # Jobs are locked in this order. Of two outcomes for a job, one that ends it wins.
    encoded.sort(key=lambda one: (one["id"], one["kind"] not in ("ack", "fail")))
    data = {
        "outcomes": encoded,
        "n": request.count,
        "slots": _array(assign_slots(request.prefetches, request.count)),
        "prefetch": max(request.prefetches, default=1),
        "unreserved": request.unreserved(config),
        "worker_id": request.worker_id,
        "length": round(request.lease_seconds * SECOND),
        "prefix": f"{request.new_token()}-",
    }
    if with_locks := [index for index, one in enumerate(request.outcomes) if may_free_lock(one)]:
        data["with_locks"] = _array(with_locks)
    if arrivals is not None:
        outdated = list(arrivals.outdated)
        data["arrivals"] = {"paused": arrivals.paused, "jobs": arrivals.jobs, "outdated": outdated}
    return data


def encode_stall(stall: Stall) -> dict[str, Any]:
    """Return the part of that argument that names a partition not to wait for, if any."""
    if stall.key is None:
        return {}
    flags = {"is_stuck": stall.is_stuck, "is_recurring": stall.is_recurring}
    return {"stall": {"key": stall.key, "tag": stall.tag, **flags}}


def _encode_outcome(index: int, outcome: Outcome) -> dict[str, Any]:
    kind = outcome.kind
    data: dict[str, Any] = {
        "index": index,
        "id": outcome.job_id,
        "token": outcome.token,
        "kind": kind.value,
    }
    if outcome.runtime is not None or kind is OutcomeKind.RELEASE:
        data["runtime"] = outcome.runtime or 0.0
    if outcome.delivery_count is not None:
        data["delivery_count"] = outcome.delivery_count
    if kind is OutcomeKind.ACK:
        if outcome.result:
            data["result"] = outcome.result
        return data
    if outcome.returns_token:
        data["unstarted"] = True
    if kind is OutcomeKind.FAIL:
        names = ("reason", "error_class", "traceback")
        return data | {name: getattr(outcome, name) for name in names}
    if kind is not OutcomeKind.RELEASE:
        data["delay"] = round(outcome.delay * SECOND)
        data["postponement"] = encode_postponement(outcome)
    if outcome.log_attempt:
        data["attempt"] = encode_error(outcome.error_class, outcome.traceback)
    return data


def decode_arrivals(data: dict[str, Any]) -> Arrivals:
    """Decode the queue state that the procedure read before leasing. ``jobs`` stays empty."""
    return Arrivals(
        paused=data.get("paused", False),
        outdated=set(data.get("outdated", ())),
        unblocked=set(data.get("unblocked", ())),
        throttled_for=data.get("throttled_for", 0),
        blocked_for=data.get("blocked_for"),
        task_pauses=decode_pauses(data.get("task_pauses")),
    )
