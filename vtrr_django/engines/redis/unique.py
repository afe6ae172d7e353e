"""Read and change the msg_ids and payloads of live jobs, for unique jobs."""

from __future__ import annotations

from collections.abc import Sequence

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked, chunked_by_size
from vtrr_django.domain.job.batch_status import BATCH_MARK
from vtrr_django.domain.job.merging import Change, StoredJob
from vtrr_django.engines.redis import codec
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.shared.members import Members
from vtrr_django.engines.shared.queue_row import current_period


def read_jobs(commands: Commands, ids: Sequence[str], msg_ids: Sequence[str]) -> list[StoredJob]:
    """Return the live jobs that have these ids or msg_ids, without duplicates."""
    names, jobs = [f"i{job_id}" for job_id in ids] + [f"m{key}" for key in msg_ids], {}
    for chunk in chunked(names, codec.CHUNK_JOBS):
        now, *rows = commands.run("read_jobs", *chunk)
        for row in rows:
            job_id, leased, task, meta, details = map(codec.text, row)
            key, _, _, created, _ = codec.read_meta(meta)
            name, payload = codec.split_task(task)
            msg_id = codec.read_details(details)[2]
            times = from_microseconds(created), from_microseconds(int(now))
            jobs[job_id] = StoredJob(job_id, key, name, payload, msg_id, leased == "1", *times)
    return list(jobs.values())


def change_jobs(commands: Commands, members: Members, changes: Sequence[Change]) -> list[bool]:
    """Update unique jobs and delete the duplicates they absorb. Return which changes applied."""
    if not any(BATCH_MARK in job.payload for change in changes for job in change.absorbs):
        return _change(commands, changes)
    done: list[bool] = []

    def work(cursor: Cursor) -> None:
        # Until the rows have moved, no job is archived and no absorbed member counts as lost.
        current_period(cursor, commands.queue, cursor.dialect.lock_wait)
        members.lock_absorbed(cursor, changes)
        if not done:  # The transaction may be repeated.
            done.extend(_change(commands, changes))
        members.move(cursor, [change for change, ok in zip(changes, done, strict=True) if ok])

    Store(members.alias).transact(work)
    return done


def _change(commands: Commands, changes: Sequence[Change]) -> list[bool]:
    limits = {"max_size": codec.CHUNK_CHARACTERS, "max_items": codec.CHUNK_JOBS}
    chunks = chunked_by_size(map(_encode, changes), lambda args: sum(map(len, args)), **limits)
    replies = (commands.run("change_jobs", *(arg for one in c for arg in one)) for c in chunks)
    return [flag == "1" for reply in replies for flag in codec.text(reply)]


def _encode(change: Change) -> list[str]:
    jobs = (change.job, *change.absorbs)
    task = codec.task_json(change.job.task_name, change.payload)
    args = [task, change.msg_id or "", str(len(jobs))]
    for job in jobs:
        task = codec.task_json(job.task_name, job.payload)
        args += [job.id, str(int(job.is_leased)), task, job.msg_id or ""]
    return args
