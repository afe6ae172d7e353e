"""Store a batch, its members and their jobs in one transaction."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple
from uuid import uuid4

from django.db import Error, transaction
from django.db.models import OuterRef, Subquery

from vtrr_django.db.bulk_insert import insert_rows
from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.other_transactions import unless_rolled_back
from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import slow
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import LeasedJob, NewJob
from vtrr_django.domain.job.batch_status import BatchStatus, owner_options, owners
from vtrr_django.domain.job.receipts import with_receipts
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.domain.payloads.payload import change_options
from vtrr_django.engines.shared import other_stores
from vtrr_django.engines.shared.members import NEW_MEMBERS, Members
from vtrr_django.engines.shared.queue_row import current_period
from vtrr_django.engines.shared.record_grants import explaining_refusals
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models.batches import (
    CANCELLED,
    COMPLETED,
    FAILED,
    IS_OPEN,
    PENDING,
    Batch,
    BatchAddition,
    BatchMember,
)
from vtrr_django.queues.batches.finishing import Batches
from vtrr_django.queues.batches.other_backends import Ended
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.enqueue import submit
from vtrr_django.queues.enqueuing.insertion import Insertion
from vtrr_django.queues.enqueuing.unsent.saving import SavedCall
from vtrr_django.queues.limits.unsent import has_unsent_duplicate, job_records
from vtrr_django.queues.unique.merging import join

_CALLS_PER_ROW = 1000


class _Target(NamedTuple):
    """A batch's tenant, and the state of its new members."""

    partition_key: str
    state: int


def create(
    queue: BaseQueue,
    batch_id: str,
    fields: dict[str, Any],
    insertions: Sequence[Insertion],
    outcomes: Mapping[str, Ended],
    *,
    unsent: bool = False,
) -> None:
    """Create a batch with these ``fields`` and members. ``outcomes`` has those that have run.

    With ``unsent``, the jobs for Redis are saved in the database, and sent after the commit.
    """
    Store(queue.config.database).lock_for_writing()
    targets = {batch_id: _Target(fields["partition_key"], PENDING)}
    additions = [_addition(one, targets, [batch_id], unsent) for one in insertions]

    def save() -> None:
        _save(queue, additions, partial(_insert, queue, batch_id, fields, outcomes))
        if not additions or any(one.repeats for one in additions):  # Those may have ended.
            Batches(queue).finish_after_commit([batch_id])

    new = {"id": batch_id, "queue": queue.name, **fields}
    _after_records(queue, additions, {"targets": targets, "new": new} if unsent else None, save)


def _after_records(
    queue: BaseQueue,
    additions: Sequence[_Addition],
    description: Mapping[str, Any] | None,
    save: Callable[[], None],
) -> None:
    """Call ``save`` now, or after the members' records are committed in another database.

    Those then have the batch's ``description``, from which maintenance can save it.
    """
    if description is None or job_records(queue.engine).store.alias == queue.config.database:
        save()
        return
    first = {**description, "group": uuid4().hex}
    others = {name: first[name] for name in ("targets", "group")}
    recorded = [one for one in additions if isinstance(one, _UnsentAddition)]
    with transaction.atomic():
        for number, addition in enumerate(recorded):
            addition.save_records(others if number else first, others)

    def save_or_leave() -> None:
        try:
            save()
        except (StoreUnavailable, Error) as error:
            if not recorded or len(recorded) < len(additions):
                raise
            queue.engine.on_left_undone(error)

    unless_rolled_back(save_or_leave)


def create_finished(
    queue: BaseQueue, batch_id: str, fields: dict[str, Any], outcomes: Mapping[str, Ended]
) -> BatchStatus:
    """Create a batch whose members have all run, and whose callback the caller enqueues."""
    batches = Batches(queue)
    batches.store.lock_for_writing()
    finished = {"callback_job": None, "finished_at": from_microseconds(batches.store.now())}
    _save(queue, [], partial(_insert, queue, batch_id, fields | finished, outcomes))
    return batches.statuses(batches.own.filter(id=batch_id))[0]


def _insert(
    queue: BaseQueue,
    batch_id: str,
    fields: dict[str, Any],
    outcomes: Mapping[str, Ended],
    cursor: Cursor,
) -> None:
    times = {"created_at": fields.get("finished_at") or from_microseconds(cursor.now())}
    batch = Batch(id=batch_id, queue=queue.name, **fields, **times)
    # Maintenance may just have created it from its members' records.
    Batch.objects.using(queue.config.database).bulk_create([batch], ignore_conflicts=True)
    _insert_ended(queue, [batch_id], outcomes, cursor)


def _insert_ended(
    queue: BaseQueue, batch_ids: Sequence[str], outcomes: Mapping[str, Ended], cursor: Cursor
) -> None:
    rows = [
        (queue.name, job_id, batch_id, COMPLETED if has_succeeded else FAILED, None, True, task)
        for batch_id in batch_ids
        for job_id, (task, has_succeeded) in outcomes.items()
    ]
    insert_rows(cursor, [NEW_MEMBERS], rows)


def extend(
    queue: BaseQueue,
    parent: LeasedJob | None,
    insertions: Sequence[Insertion],
    outcomes: Mapping[str, Ended],
    calls: Sequence[tuple[str, str]],
    *,
    unsent: bool = False,
) -> None:
    """Add members to the unfinished batches that are waiting for ``parent``.

    ``calls`` has the hash and the returned id of each job, for the parent's later attempts.
    """
    store = Store(queue.config.database)
    store.lock_for_writing()
    targets = _targets(queue, store, parent) if parent and parent.batch_id else {}
    if parent is None or not targets:
        for insertion in insertions:
            if unsent:
                submit(insertion, on_commit=True)
            else:
                insertion.run()
        return
    names = [batch_id for batch_id, target in targets.items() if target.state == PENDING]
    names += [""] if "" in owners(parent.options) else []
    additions = [_addition(one, targets, names, unsent) for one in insertions]
    owner = {"batch": parent.batch_id, "queue": parent.queue, "job_id": parent.id}

    def first(cursor: Cursor) -> None:
        _insert_ended(queue, list(targets), outcomes, cursor)
        for chunk in chunked(calls, _CALLS_PER_ROW):
            BatchAddition.objects.using(store.alias).create(**owner, calls=json.dumps(chunk))

    save = partial(_save, queue, additions, first)
    _after_records(queue, additions, {"targets": targets} if unsent else None, save)


def _targets(queue: BaseQueue, store: Store, parent: LeasedJob) -> dict[str, _Target]:
    """Return the unfinished batches in which a running job is pending."""
    members = BatchMember.objects.using(store.alias).filter(queue=parent.queue, job_id=parent.id)
    batch = Batch.objects.filter(IS_OPEN, id=OuterRef("batch"))
    columns = (Subquery(batch.values(name)) for name in ("partition_key", "cancel_requested_at"))
    found = members.values_list("batch", "state", *columns)
    rows = store.with_retries(lambda: list(found.all()))
    if any(state == FAILED and name in owners(parent.options) for name, state, *_ in rows):
        store.transact(partial(_complete_requeue, queue.sibling(parent.queue), parent))
        rows = store.with_retries(lambda: list(found.all()))
    return {
        batch_id: _Target(key, CANCELLED if cancelled else PENDING)
        for batch_id, state, key, cancelled in rows
        if state == PENDING and key is not None
    }


def _complete_requeue(queue: BaseQueue, job: LeasedJob, cursor: Cursor) -> None:
    """Reopen a running job's batches. Redis can start a job before its requeue has committed."""
    if queue.engine.transaction_alias is None:
        current_period(cursor, queue.name, cursor.dialect.lock_wait)  # The requeue has this lock.
    members = Members(queue.name, queue.config.database, queue.engine.changed_batches)
    members.reopen(
        cursor, [(job.id, job.partition_key, owners(job.options))], queue.engine.store_id
    )


def _save(queue: BaseQueue, additions: list[_Addition], first: Callable[[Cursor], None]) -> None:
    store = Store(queue.config.database)

    def write(cursor: Cursor) -> None:
        first(cursor)
        # Redis comes last, because it cannot be rolled back.
        for addition in sorted(additions, key=lambda one: one.in_redis):
            addition.write(cursor)

    store.transact(write, timeouts=slow(sum(len(one.insertion.jobs) for one in additions)))
    for addition in additions:
        addition.announce()


class _Addition:
    """The jobs of one queue. If one duplicates an existing job, that becomes the member.

    Attributes:
        repeats: The calls whose ``id`` or ``msg_id`` has matched another job, by that job's id.
    """

    def __init__(
        self, insertion: Insertion, targets: Mapping[str, _Target], names: list[str]
    ) -> None:
        """``targets`` has the batches by id, and ``names`` the new members' owners."""
        self.insertion, self.queue, self._targets = insertion, insertion.queue, targets
        self.in_redis, self._is_wanted = insertion.engine.transaction_alias is None, bool(names)
        self._store_id = insertion.engine.store_id
        options = owner_options(names)
        insertion.jobs = jobs = [
            job._replace(payload=change_options(job.payload, options)) for job in insertion.jobs
        ]
        self._existing = self._find_existing([job for job in jobs if job.given_id])
        self._new = {job.id: job for job in jobs if job.id not in self._existing}
        self.repeats: dict[str, list[NewJob]] = defaultdict(list)

    def _find_existing(self, given: Sequence[NewJob]) -> set[str | None]:
        return set(self.insertion.engine.duplicates(given)) if given else set()

    def write(self, cursor: Cursor) -> None:
        self._add_members(cursor, self._new)
        if not self._is_wanted:
            return
        if self.in_redis:  # This keeps the jobs from being archived before their rows are visible.
            current_period(cursor, self.queue.name, cursor.dialect.lock_wait)
        if not (self.in_redis and self.insertion.ids):  # The transaction may be repeated.
            self.insertion.write()
        jobs = self._stored_members()
        self._add_members(cursor, {one: jobs[one] for one in sorted(jobs) if one not in self._new})
        members = BatchMember.objects.using(self.queue.config.database)
        members = members.filter(queue=self.queue.name, batch__in=list(self._targets))
        for merged in chunked(list(self._new.keys() - jobs), MAX_KEYS):
            members.filter(job_id__in=merged).delete()

    def _stored_members(self) -> dict[str, NewJob]:
        """Return the calls by the ids of the jobs that do their work."""
        jobs = {}
        self.repeats.clear()
        for job, job_id in zip(self.insertion.jobs, self.insertion.stored_ids, strict=True):
            jobs[str(job_id)] = job
            if job_id in self._existing or not (job_id in self._new or is_unique(job.msg_id)):
                self.repeats[job_id].append(job._replace(msg_id=None))
        return jobs

    def _add_members(self, cursor: Cursor, jobs: Mapping[str, NewJob]) -> None:
        """Insert rows in this order, which cancelling the batch reverses."""
        name, store = self.queue.name, self._store_id
        rows = [
            (name, job_id, batch_id, state, store, job.partition_key == key, job.task_name)
            for job_id, job in jobs.items()
            for batch_id, (key, state) in self._targets.items()
        ]
        insert_rows(cursor, [NEW_MEMBERS], rows)

    def announce(self) -> None:
        if self.repeats:  # This locks jobs, so it must not join the caller's transaction.
            engine = self.insertion.engine
            after_commit(engine.transaction_alias, lambda: join(engine, self.repeats))
        self.insertion.announce()
        other_stores.register(self.insertion.engine)


class _UnsentAddition(_Addition):
    """The jobs of a Redis queue, saved as unsent. Sending them replaces any duplicate members."""

    def __init__(
        self, insertion: Insertion, targets: Mapping[str, _Target], names: list[str]
    ) -> None:
        super().__init__(insertion, targets, names)
        self._store_id = UNSENT_STORE if self._is_wanted else self._store_id
        self._has_records = False
        self._repeats_unsent_job = has_unsent_duplicate(insertion.engine, insertion.jobs)
        insertion.jobs = with_receipts(insertion.jobs)
        self._call = SavedCall(insertion, [job.id for job in insertion.jobs], {})

    def _find_existing(self, given: Sequence[NewJob]) -> set[str | None]:
        return set()

    def write(self, cursor: Cursor) -> None:
        self._add_members(cursor, self._new)
        if self._is_wanted and not self._has_records:
            with explaining_refusals(self.queue.name):
                self._call.insert(cursor)

    def save_records(self, first: Mapping[str, Any], others: Mapping[str, Any]) -> None:
        """Save the jobs' records before their batch, with these descriptions of it."""
        self._has_records = True
        if self._is_wanted:
            self._call.describe_batch(first, others)
            with explaining_refusals(self.queue.name):
                self._call.save()

    def announce(self) -> None:
        if self._is_wanted:
            unless_rolled_back(self._send)

    def _send(self) -> None:
        if self._repeats_unsent_job:  # Maintenance sends the earlier one first.
            self._call.leave()
        elif self._call.send():
            other_stores.register(self.insertion.engine)
            changed = self.insertion.engine.changed_batches
            if own := changed.intersection(self._targets):  # A duplicate member may have ended.
                changed -= own
                Batches(self.queue).finish_after_commit(own)


def _addition(
    insertion: Insertion, targets: Mapping[str, _Target], names: list[str], unsent: bool
) -> _Addition:
    in_redis = insertion.engine.transaction_alias is None
    return (_UnsentAddition if unsent and in_redis else _Addition)(insertion, targets, names)
