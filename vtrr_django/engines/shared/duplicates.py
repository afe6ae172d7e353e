"""Find the jobs that already have the ids or msg_ids of new ones."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Any

from vtrr_django.db.cursor import Cursor
from vtrr_django.domain.job import NewJob, check_same_call, check_same_job
from vtrr_django.domain.job.msg_ids import checked_match, duplicate_keys, identity
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.domain.payloads.payload import hash_arguments
from vtrr_django.engines.shared.lookups import Lookup, rows_of_all
from vtrr_django.models.tables import COMPLETED, FAILED, JOB, KEY

_FINISHED_TABLES = (COMPLETED, FAILED, KEY)
_ALL_TABLES = (JOB, *_FINISHED_TABLES)
"""Jobs only move to later tables, so searching in this order misses none."""


class ExistingJobs:
    """Existing jobs, indexed by id and msg_id. If several share a key, the first one wins.

    ``keys`` has their stored msg_ids, whichever tenants they belong to.
    """

    def __init__(self) -> None:
        self._by_id: dict[str, tuple[str, str, str, bool]] = {}
        self._by_msg_id: dict[str, tuple[str, str]] = {}
        self.keys: set[str] = set()

    def add(
        self, rows: Sequence[Sequence[Any]], *, msg_ids_only: bool = False, hashed: bool = False
    ) -> None:
        """Add rows of existing jobs. With ``msg_ids_only``, they don't match by id.

        With ``hashed``, they have a ``JobKey.digest`` in place of the payload.
        """
        for job_id, msg_id, partition_key, task_name, payload in rows:
            if not msg_ids_only:
                self._by_id.setdefault(job_id, (partition_key, task_name, payload, hashed))
            if msg_id is not None:
                self.keys.add(msg_id)
                self._by_msg_id.setdefault(identity(partition_key, msg_id), (job_id, task_name))

    def has_any(self, jobs: Iterable[NewJob]) -> bool:
        """Return whether one of the jobs has an existing job's id or msg_id."""
        return any(job.id in self._by_id or self._match_msg_id(job) for job in jobs)

    def match(self, job: NewJob) -> str | None:
        """Return the matching job's id. Raise DuplicateJobError if a different job has its key."""
        if job.id not in self._by_id:
            return self._match_msg_id(job)
        key, task_name, payload, hashed = self._by_id[job.id]
        if hashed:
            check_same_call(job, key, task_name, payload in ("", hash_arguments(job.payload)))
        else:
            check_same_job(job, key, task_name, payload)
        return job.id

    def _match_msg_id(self, job: NewJob) -> str | None:
        if job.msg_id is None:
            return None
        found = self._by_msg_id.get(identity(job.partition_key, job.msg_id))
        return None if found is None else checked_match(job, *found)


def find_existing(
    cursor: Cursor,
    queue: str,
    jobs: Sequence[NewJob],
    rerun: bool,
    tables: Sequence[str] = _ALL_TABLES,
) -> ExistingJobs:
    """Find jobs with these jobs' ids or msg_ids. With ``rerun``, finished jobs' ids don't count."""
    columns = "id, msg_id, partition_key, task_name"
    msg_ids = [key for job in jobs for key in duplicate_keys(job)]
    lookups = [
        (Lookup(table, column, f"{number}, {columns}, {_arguments_in(table)}"), values)
        for number, table in enumerate(tables)
        for column, values in _keys_in(table, jobs, msg_ids, rerun).items()
    ]
    existing = ExistingJobs()
    for number, *row in sorted(rows_of_all(cursor, queue, lookups), key=itemgetter(0)):
        table = tables[number]
        existing.add([row], msg_ids_only=rerun and table != JOB, hashed=table == KEY)
    return existing


def _arguments_in(table: str) -> str:
    return "digest" if table == KEY else "payload"


def find_finished(cursor: Cursor, queue: str, jobs: Sequence[NewJob], rerun: bool) -> ExistingJobs:
    """Like :func:`find_existing`, but only in the history and the keys that outlive it."""
    return find_existing(cursor, queue, jobs, rerun, _FINISHED_TABLES)


def keys_in(table: str, jobs: Sequence[NewJob], rerun: bool) -> dict[str, list[str]]:
    """Return the jobs' own keys to look for in ``table``. ``rerun`` skips ids in the history."""
    return _keys_in(table, jobs, [job.msg_id for job in jobs if job.msg_id is not None], rerun)


def _keys_in(
    table: str, jobs: Sequence[NewJob], msg_ids: Sequence[str], rerun: bool
) -> dict[str, list[str]]:
    is_live = table == JOB
    return {
        "id": [job.id for job in jobs if job.given_id and (is_live or not rerun)],
        "msg_id": [msg_id for msg_id in msg_ids if is_live or not is_unique(msg_id)],
    }


def with_unique_msg_ids(jobs: Sequence[NewJob], taken: Iterable[str]) -> list[NewJob]:
    """Return all the jobs, but clear each msg_id that is ``taken`` or repeats an earlier one."""
    seen: set[str | None] = set(taken)
    unique = []
    for job in jobs:
        unique.append(job._replace(msg_id=None) if job.msg_id in seen else job)
        seen.add(job.msg_id)
    return unique


def deduplicate(jobs: Sequence[NewJob]) -> list[NewJob]:
    """Drop jobs that repeat an earlier job's id or msg_id."""
    ids: set[str] = set()
    msg_ids: set[str] = set()
    kept = []
    for job in jobs:
        if job.id in ids or (job.msg_id is not None and job.msg_id in msg_ids):
            continue
        ids.add(job.id)
        if job.msg_id is not None:
            msg_ids.add(job.msg_id)
        kept.append(job)
    return kept
