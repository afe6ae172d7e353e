"""Finding out which jobs a caller's ids and msg_ids belong to already."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from vtrr_django.domain.batches import parts
from vtrr_django.domain.job import NewJob, check_same_job
from vtrr_django.engines.sql.store import Cursor, placeholders
from vtrr_django.engines.sql.tables import JOB

MAX_KEYS = 400
"""Values in one ``IN``."""


class Known:
    """Jobs that exist already, by id and by msg_id; of two with one of these, the first added."""

    def __init__(self) -> None:
        self._by_id: dict[str, tuple[str, str, str]] = {}
        self._by_msg_id: dict[str, str] = {}

    def add(self, rows: Sequence[tuple[Any, ...]], *, msg_ids_only: bool = False) -> None:
        """Add existing jobs. With ``msg_ids_only``, their ids remain available."""
        for job_id, msg_id, partition_key, task_name, payload in rows:
            if not msg_ids_only:
                self._by_id.setdefault(job_id, (partition_key, task_name, payload))
            if msg_id is not None:
                self._by_msg_id.setdefault(msg_id, job_id)

    def __bool__(self) -> bool:
        return bool(self._by_id or self._by_msg_id)

    def match(self, job: NewJob) -> str | None:
        """Return the id of the job that ``job`` is, if it exists.

        Raises:
            DuplicateJobError: its id belongs to a different job.
        """
        found = self._by_id.get(job.id)
        if found is not None:
            check_same_job(job, *found)
            return job.id
        return None if job.msg_id is None else self._by_msg_id.get(job.msg_id)


def find_known(
    cursor: Cursor,
    queue: str,
    jobs: Sequence[NewJob],
    tables: Sequence[str],
    *,
    rerun: bool = False,
) -> Known:
    """Look in ``tables`` for jobs with the given ids and the msg_ids of ``jobs``.

    If several jobs match, the first table wins. With ``rerun``, finished jobs match only by msg_id.
    """
    known = Known()
    ids = sorted({job.id for job in jobs if job.given_id})
    msg_ids = sorted({job.msg_id for job in jobs if job.msg_id is not None})
    for table in tables:
        msg_ids_only = rerun and table != JOB
        for column, values in (("id", [] if msg_ids_only else ids), ("msg_id", msg_ids)):
            for chunk in parts(values, MAX_KEYS):
                known.add(
                    cursor.rows(
                        "SELECT id, msg_id, partition_key, task_name, payload "
                        f"FROM {table} WHERE queue = %s AND {column} IN {placeholders(chunk)}",
                        [queue, *chunk],
                    ),
                    msg_ids_only=msg_ids_only,
                )
    return known
