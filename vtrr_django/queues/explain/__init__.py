"""Explain why a job is waiting, from what is stored. Nothing here changes a queue."""

from __future__ import annotations

from dataclasses import replace

from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.explanation import Explanation
from vtrr_django.domain.job.states import State
from vtrr_django.domain.values import Key, check_lookup_id
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.explain import job_reasons, queue_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.inspect import InspectMixin


def explain(queue: InspectMixin, job_id: Key, owner: str | None = None) -> Explanation | None:
    """Explain a job in any state. Return None if it is unknown, or isn't the given owner's."""
    if found := unsent.find(queue, check_lookup_id(job_id, "job_id")):
        explanation = Explanation(status="waiting", reasons=(job_reasons.unsent(),))
        return explanation if owner in (None, found.partition_key) else None
    job = queue.job(job_id) or queue.find(job_id)
    if job and not isinstance(job, JobInfo) and job.finished_at is None:
        job = queue.job(job.id) or queue.find(job.id)  # It was merged into another, or requeued.
    if job is None or owner not in (None, job.partition_key):
        return None
    if isinstance(job, JobInfo):
        return explain_job(Snapshot(queue), job)
    return Explanation(status=job.status)


def explain_job(snapshot: Snapshot, job: JobInfo) -> Explanation:
    """Explain an unfinished job. Jobs that share a snapshot also share most of their queries."""
    if job.state is State.LEASED:
        if reasons := list(job_reasons.lease(snapshot, job)):
            reasons += queue_reasons.missing_worker(snapshot)
        if not any(one.code == "retry" for one in reasons):  # No process has a retry message's job.
            reasons += job_reasons.stopping(snapshot, job)
        return Explanation(status="running", reasons=tuple(reasons))
    tenant = snapshot.tenant(job.partition_key)
    own = job_reasons.obstacles(snapshot, job)
    # A limit doesn't matter if it may end before the job is due.
    due_at = max((one.until for one in own if one.until), default=None)
    timed = queue_reasons.timed_limits(snapshot, tenant)
    reasons = [
        *queue_reasons.pauses(snapshot, tenant),
        *job_reasons.task_pause(snapshot, job),
        *(one for one in timed if not (due_at and one.until and one.until <= due_at)),
        *own,
    ]
    if snapshot.is_due(job):
        reasons += queue_reasons.slot_limits(snapshot, tenant)
        reasons += job_reasons.turn(snapshot, job)
    if due_at is None:
        is_blocked = any(one.blocking for one in reasons)
        reasons += queue_reasons.workers(snapshot, tenant, is_blocked=is_blocked)
    reasons.sort(key=lambda one: not one.blocking)
    reasons = reasons or [queue_reasons.busy(snapshot)]
    if hint := job_reasons.moved_task_hint(snapshot, job):
        # If that was the queue's last task, no worker leases the job and reports it as unknown.
        codes = ("unknown_task", "no_worker", "next")
        reasons = [replace(one, hint=hint) if one.code in codes else one for one in reasons]
    return Explanation(status="waiting", reasons=tuple(reasons))
