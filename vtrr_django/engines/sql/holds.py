"""Read the states of jobs, and change when scheduled jobs are due. ``Engine`` has the details."""

from __future__ import annotations

from collections.abc import Sequence

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import in_test_case
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job.states import State
from vtrr_django.domain.leasing.request import PREFETCH_BYTES
from vtrr_django.engines.sql.lookups import Lookup, update_all
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.models.tables import JOB, NOT_ACTIVATED, READY, SCHEDULED


def job_states(cursor: Cursor, queue: str, ids: Sequence[str]) -> dict[str, State]:
    """Return the state of each live job, without locking."""
    rows = Lookup(JOB, "id", "id, state").rows(cursor, queue, ids)
    return {job_id: State(state) for job_id, state in rows}


def reschedule(
    cursor: Cursor, partitions: Partitions, ids: Sequence[str], delay: float
) -> list[str]:
    """Change scheduled jobs in the open transaction, except locked ones, and return their ids."""
    dialect = cursor.dialect
    columns = f"id, seq, partition_key, {dialect.payload_size}"
    lookup = Lookup(JOB, "id", columns, f" AND state + 0 = {SCHEDULED}", lock=dialect.lock_skip)
    if not (rows := lookup.rows(cursor, partitions.name, ids)):
        return []
    changed, seqs, keys, sizes = zip(*rows, strict=True)
    assignments = f"scheduled_at = {dialect.clock} + {round(delay * 1_000_000):d}"
    stale: set[str] = set()
    if not delay and len(rows) == 1 and sizes[0] <= PREFETCH_BYTES:
        # As after an enqueue, the next lease activates the partition.
        assignments += f", state = {READY}, lease_expires_at = {NOT_ACTIVATED}"
        partitions.notifier.send(unless_busy=not partitions.config.reserve)
    elif not delay:
        assignments += f", state = {READY}"
        stale = set(keys)
    update_all(cursor, assignments, dialect.clock_params(), seqs)
    if stale and in_test_case(partitions.store.connection):  # It never commits.
        partitions.refresh(stale)
    elif stale:
        after_commit(partitions.store.alias, lambda: partitions.refresh(stale))
    return list(changed)
