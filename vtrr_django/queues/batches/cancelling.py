"""Cancel a batch's members, except the jobs that other requests are also waiting for."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.job.batch_status import owner_options, owners
from vtrr_django.domain.job.locks import Stage
from vtrr_django.domain.job.merging import Change
from vtrr_django.domain.job.progress import STOP_OPTION
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared.running_jobs import RunningJobs
from vtrr_django.models.batches import CANCELLED, PENDING, BatchMember
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.unsent.removing import remove_ids
from vtrr_django.queues.limits.unsent import job_records
from vtrr_django.queues.locks import rows
from vtrr_django.queues.unique.drafts import needs_drafts
from vtrr_django.queues.unique.merging import PAGE_SIZE, apply

CANCEL_PAGE_SIZE = PAGE_SIZE

Member = tuple[str, str, str | None]
"""A member's queue, job id and store."""


def cancel_members(queue: BaseQueue, batch_id: str, members: Sequence[Member]) -> int:
    """Cancel or stop a page of members, and return how many were cancelled.

    Those that are skipped stay pending for the next call.
    """
    store = Store(queue.config.database)
    unsent = _by_queue(queue, (one for one in members if _may_be_unsent(queue, one)))
    gone = {(one.name, job) for one in unsent for job in _cancel_unsent(one, batch_id, unsent[one])}
    ids, count = _by_queue(queue, (one for one in members if one[:2] not in gone)), len(gone)
    if len(ids) > 1:
        count += _cancel_held(store, batch_id, ids)
    return count + sum(_cancel(one.engine, store, batch_id, ids[one]) for one in ids)


def _may_be_unsent(queue: BaseQueue, member: Member) -> bool:
    name, _, store_id = member
    return store_id == UNSENT_STORE or queue.sibling(name).engine.is_reliable


def _by_queue(queue: BaseQueue, members: Iterable[Member]) -> dict[BaseQueue, list[str]]:
    ids: dict[BaseQueue, list[str]] = defaultdict(list)
    for name, job_id, _ in members:
        ids[queue.sibling(name)].append(job_id)
    return ids


def _cancel_unsent(queue: BaseQueue, batch_id: str, ids: Sequence[str]) -> Iterator[str]:
    """Delete the unsent jobs that only this batch wants, and yield their ids."""
    found = job_records(queue.engine).find(ids)
    shared = {row.id for row in found if owners(load_options(row.payload)) != [batch_id]}
    return chain.from_iterable(remove_ids(queue, [row.id for row in found if row.id not in shared]))


def _cancel_held(store: Store, batch_id: str, ids: Mapping[BaseQueue, list[str]]) -> int:
    """Cancel the members that wait for locks, while none of them can get its lock.

    Otherwise, one could start after its predecessor in another queue was cancelled.
    """
    held = {
        queue.engine: [one for one in queue.locks.requests(own) if one.stage == Stage.WAITING]
        for queue, own in sorted(ids.items(), key=lambda item: item[0].name)
    }

    def cancel(cursor: Cursor) -> int:
        rows.move(cursor, sorted(chain(*held.values())), Stage.WAITING, Stage.WAITING)
        return sum(
            _cancel(engine, store, batch_id, [one.id for one in requests])
            for engine, requests in held.items()
        )

    return store.transact(cancel) if any(held.values()) else 0


def _cancel(engine: Engine, store: Store, batch_id: str, ids: Sequence[str]) -> int:
    own, shared = _withdraw(engine, batch_id, ids)
    if shared:
        members = BatchMember.objects.using(store.alias).filter(batch=batch_id, state=PENDING)
        members = members.filter(queue=engine.name, job_id__in=shared)
        store.with_retries(partial(members.update, state=CANCELLED))
    cancelled = engine.cancel(own)
    for job_id in engine.live_ids(list(set(own).difference(cancelled))):
        RunningJobs(engine, store).stop(job_id)
    return len(cancelled)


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
