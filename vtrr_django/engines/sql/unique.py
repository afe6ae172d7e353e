"""Read and change the msg_ids and payloads of live jobs. ``Engine`` has the details."""

from __future__ import annotations

from collections.abc import Sequence

from django.db import IntegrityError

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Conflict
from vtrr_django.domain.job.merging import Change, StoredJob
from vtrr_django.engines.shared.lookups import Lookup, delete_jobs, update_all, update_each
from vtrr_django.engines.shared.members import Members
from vtrr_django.models.tables import JOB, LEASED

_TAKEN = "Another job took the same msg_id."


def take_msg_id(
    cursor: Cursor, *, queue: str, job_id: str, token: str, msg_id: str, spare: str
) -> bool:
    """Give a leased job ``msg_id``. Return False if its lease is lost or a leased job has it.

    If a waiting job has it, that job's ``msg_id`` becomes ``spare`` plus its own id.
    """
    own = Lookup(JOB, "id", "seq, token", lock=cursor.dialect.lock_wait)
    seqs = [seq for seq, current in own.rows(cursor, queue, [job_id]) if current == token]
    if not seqs:
        return False
    for seq, other in Lookup(JOB, "msg_id", "seq, id").rows(cursor, queue, [msg_id]):
        if other == job_id:
            return True
        waiting = f" AND state + 0 <> {LEASED}"
        if not update_all(cursor, "msg_id = %s", [spare + other], [seq], waiting):
            return False
    try:
        update_all(cursor, "msg_id = %s", [msg_id], seqs)
    except IntegrityError as error:
        raise Conflict(_TAKEN) from error
    return True


def read_jobs(
    cursor: Cursor, *, queue: str, ids: Sequence[str], msg_ids: Sequence[str]
) -> list[StoredJob]:
    """Return the live jobs that have these ids or msg_ids, without duplicates."""
    dialect, jobs = cursor.dialect, {}
    columns = f"id, partition_key, task_name, payload, msg_id, state, created_at, {dialect.clock}"
    for column, values in (("id", ids), ("msg_id", msg_ids)):
        rows = Lookup(JOB, column, columns).rows(cursor, queue, values, dialect.clock_params())
        for job_id, key, task, payload, msg_id, state, created, now in rows:
            times = from_microseconds(created), from_microseconds(int(now))
            jobs[job_id] = StoredJob(job_id, key, task, payload, msg_id, state == LEASED, *times)
    return list(jobs.values())


def ids_with_prefix(cursor: Cursor, *, queue: str, prefix: str) -> list[str]:
    """Return the ids of up to 1,000 live jobs whose ``msg_id`` starts with ``prefix``."""
    rows = cursor.rows(
        f"SELECT id FROM {JOB}{cursor.dialect.using('vtrr_job_msg_id')} "
        "WHERE queue = %s AND msg_id BETWEEN %s AND %s ORDER BY msg_id LIMIT 1000",
        [queue, prefix, prefix + "~"],
    )
    return [job_id for (job_id,) in rows]


def change_jobs(cursor: Cursor, *, members: Members, changes: Sequence[Change]) -> list[bool]:
    """Update unique jobs and delete the duplicates they absorb. Return which changes applied."""
    queue, lock = members.queue, cursor.dialect.lock_skip
    ids = [job.id for change in changes for job in (change.job, *change.absorbs)]
    rows = Lookup(JOB, "id", "id, seq, payload, msg_id, state", lock=lock).rows(cursor, queue, ids)
    seqs = {job_id: seq for job_id, seq, *_ in rows}
    current = {(job_id, payload, key, state == LEASED) for job_id, _, payload, key, state in rows}
    new_keys = [str(one.msg_id) for one in changes if one.msg_id != one.job.msg_id]
    taken = {key for (key,) in Lookup(JOB, "msg_id", "msg_id").rows(cursor, queue, new_keys)}

    def is_valid(change: Change) -> bool:
        jobs = (change.job, *change.absorbs)
        is_free = change.msg_id == change.job.msg_id or change.msg_id not in taken
        return is_free and current >= {(j.id, j.payload, j.msg_id, j.is_leased) for j in jobs}

    done = list(map(is_valid, changes))
    valid = [change for change, ok in zip(changes, done, strict=True) if ok]
    delete_jobs(cursor, [seqs[job.id] for change in valid for job in change.absorbs])
    updates = [
        (one.payload, one.msg_id, seqs[one.job.id])
        for one in valid
        if (one.payload, one.msg_id) != (one.job.payload, one.job.msg_id)
    ]
    try:
        update_each(cursor, "payload = %s, msg_id = %s", updates)
    except IntegrityError as error:
        raise Conflict(_TAKEN) from error
    members.move(cursor, valid)
    return done
