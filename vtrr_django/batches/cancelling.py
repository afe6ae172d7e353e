"""Cancel a batch's members, except the jobs that other requests are also waiting for."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from vtrr_django.core.running_jobs import RunningJobs
from vtrr_django.core.unique.merging import PAGE_SIZE, apply
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.batch_status import owner_options, owners
from vtrr_django.domain.job.merging import Change
from vtrr_django.domain.job.progress import STOP_OPTION
from vtrr_django.engines.base import Engine
from vtrr_django.limits.unique_drafts import needs_drafts
from vtrr_django.models.batches import CANCELLED, PENDING, BatchMember


def cancel_members(engine: Engine, store: Store, batch_id: str, ids: Sequence[str]) -> int:
    """Cancel or stop members in this order, and return how many jobs were cancelled.

    Those that are skipped stay pending for the next call.
    """
    count = 0
    for page in chunked(ids, PAGE_SIZE):
        own, shared = _withdraw(engine, batch_id, page) if engine.merges_jobs else (page, [])
        if shared:
            members = BatchMember.objects.using(store.alias).filter(batch=batch_id, state=PENDING)
            members = members.filter(queue=engine.name, job_id__in=shared)
            store.with_retries(partial(members.update, state=CANCELLED))
        count += len(cancelled := engine.cancel(own))
        for job_id in engine.live_ids(list(set(own).difference(cancelled))):
            RunningJobs(engine, store).stop(job_id)
    return count


def _withdraw(engine: Engine, batch_id: str, ids: Sequence[str]) -> tuple[list[str], list[str]]:
    """Withdraw the batch's requests. Return the jobs that only it wanted, and the other ones."""
    jobs: dict[str, bool] = {}
    changes: list[Change] = []

    def plan() -> list[Change]:
        jobs.clear()
        changes.clear()
        for job in engine.read_jobs(ids):
            if job.is_leased and needs_drafts(engine):
                continue  # Its worker would wait for the caller's transaction.
            names = owners(job.options)
            jobs[job.id] = is_own = names == [batch_id]
            if is_own and job.msg_id is not None and not job.is_closed:  # No request may join it.
                changes.append(job.change({STOP_OPTION: job.enqueued_at.isoformat()}))
            elif not is_own and batch_id in names:
                changes.append(job.change(owner_options(n for n in names if n != batch_id)))
        return changes

    if not apply(engine, plan):
        for change in changes:
            del jobs[change.job.id]
    return [one for one in jobs if jobs[one]], [one for one in jobs if not jobs[one]]
