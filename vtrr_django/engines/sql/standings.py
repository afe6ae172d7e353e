"""Read which tenants are paused and which are waiting, for jobs that can yield."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from vtrr_django.db.cursor import Cursor
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.leasing.steps_turns import MAX_WAITING, Standing, Standings
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.sql.arrivals import MAX_ARRIVALS, Arrivals, read_unblocked
from vtrr_django.engines.sql.partition_rows import (
    BY_KEY,
    PARTITION_COLUMNS,
    PartitionRow,
    current_virtual_time,
)
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.reclaim import Reclaimer
from vtrr_django.engines.sql.slots import recount
from vtrr_django.engines.sql.stuck import StuckPartitions
from vtrr_django.models.tables import JOB, PARTITION

_PROMOTIONS = 200


def read_standings(
    partitions: Partitions,
    reclaimer: Reclaimer,
    arrivals: Arrivals,
    keys: Collection[str],
    job: LeasedJob | None,
) -> Standings:
    """Return the paused ``keys``, the next tenants to run, and ``job``'s tenant's virtual time."""
    store, queue = partitions.store, partitions.name
    if arrivals.paused and not arrivals.throttled_for:
        return Standings(paused=keys)
    # A lease would activate these partitions, but there is none while every slot is busy.
    new = arrivals.missing | arrivals.outdated
    if arrivals.blocked_for is not None and arrivals.blocked_for <= 0:
        new |= read_unblocked(store, queue)[0]
    partitions.refresh(new)
    if len(arrivals.jobs) == MAX_ARRIVALS:
        reclaimer.sweep()
    if arrivals.has_due:
        reclaimer.promote(_PROMOTIONS)
    standings = store.call(partial(_read, partitions=partitions, keys=keys, job=job))
    return standings._replace(waiting=()) if arrivals.paused else standings


def _read(
    cursor: Cursor, partitions: Partitions, keys: Collection[str], job: LeasedJob | None
) -> Standings:
    queue = partitions.name
    rows = [PartitionRow(*row) for row in BY_KEY.rows(cursor, queue, keys)]
    front = cursor.rows(
        f"SELECT head_id, {PARTITION_COLUMNS} "
        f"FROM {PARTITION}{cursor.dialect.using('vtrr_partition_next')} "
        f"WHERE queue = %s AND eligible = %s ORDER BY virtual_time, head_id LIMIT {MAX_WAITING:d}",
        [queue, True],
    )
    waiting = {head_id: PartitionRow(*values) for head_id, *values in front}
    if job is not None and partitions.config.cost == "runtime":
        recount(cursor, queue, [*rows, *waiting.values()])

    def standing(row: PartitionRow, head_id: str = "") -> Standing:
        key, share = row.partition_key, row.effective_share
        return Standing(key, row.virtual_time, share, row.held_slots, bool(row.quick), head_id)

    standings = Standings(
        paused={row.partition_key for row in rows if row.paused},
        waiting=[standing(row, head_id) for head_id, row in waiting.items()],
    )
    if job is not None:
        leases: dict[str, float] = dict(
            Lookup(JOB, "id", "token, charged").rows(cursor, queue, [job.id])
        )
        for row in rows:
            if row.partition_key == job.partition_key and job.token in leases:
                current = current_virtual_time(cursor, queue, row.period)
                own, charged = standing(row), leases[job.token]
                return standings._replace(own=own, charged=charged, virtual_time=current)
    return standings


def advance(cursor: Cursor, stuck: StuckPartitions, key: str, amount: float) -> None:
    """Add ``amount`` to a partition's virtual time, or drop it if the row stays locked."""
    for row in stuck.lock(cursor, [key])[0]:
        sql = f"UPDATE {PARTITION} SET virtual_time = %s WHERE id = %s"
        cursor.run(sql, [row.virtual_time + amount, row.id])
