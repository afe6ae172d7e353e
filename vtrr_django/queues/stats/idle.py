"""Save the statistics of many idle queues in one transaction."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from vtrr_django.db.cursor import Cursor, placeholders
from vtrr_django.db.store import Store
from vtrr_django.domain.job import QueueStats
from vtrr_django.queues.stats.statements import MICROSECOND, SAMPLE_MINUTE, SAVE_WORKERS, TOTALS
from vtrr_django.queues.stats.writer import MINUTE, RECLAIM_RESOLUTION, StatsReport, is_unsampled

QUIET_MINUTES: Final = 10
"""A queue that has started no job for this long only has its old rows deleted this often."""

_MINUTE: Final = MINUTE // MICROSECOND


class _Times(NamedTuple):
    """When things last happened in a queue, in microseconds, or 0 if they never did."""

    queue: str
    now: int
    sampled_at: int
    reclaimed_at: int
    leased_at: int
    pruned_at: int

    @property
    def minute(self) -> int:
        return self.now - self.now % _MINUTE

    @property
    def is_cleanup_minute(self) -> bool:
        """Whether it is this queue's turn to delete old statistics."""
        return (self.now // _MINUTE + zlib.crc32(self.queue.encode())) % QUIET_MINUTES == 0


def _read_times(store: Store, names: Sequence[str]) -> list[_Times]:
    columns = ", ".join(f"COALESCE({name}, 0)" for name in _Times._fields[2:])
    rows = store.read(
        f"SELECT queue, {store.dialect.clock}, {columns} FROM {TOTALS} "
        f"WHERE queue IN {placeholders(names)}",
        [*store.dialect.clock_params(), *names],
    )
    return sorted(map(_Times._make, rows))


def needing_no_pruning(store: Store, names: Sequence[str], seconds: float) -> set[str]:
    """Return the queues that were pruned in the last ``seconds``, or recently and while quiet."""
    found, quiet = set(), QUIET_MINUTES * _MINUTE
    for one in _read_times(store, names):
        interval = quiet if one.leased_at < one.pruned_at - quiet else seconds * 1_000_000
        if abs(one.now - one.pruned_at) < interval:
            found.add(one.queue)
    return found


def save_idle(
    store: Store,
    reports: Mapping[str, StatsReport],
    count_jobs: Callable[[Sequence[str]], Sequence[QueueStats]],
) -> set[str]:
    """Save reports in which no job changed state. Return the queues that need no ``Writer``."""
    times = _read_times(store, list(reports))
    unsampled = [one for one in times if is_unsampled(one.now, one.sampled_at)]
    names = [one.queue for one in unsampled if not one.is_cleanup_minute]
    depths = zip(names, count_jobs(names) if names else (), strict=True)
    samples = {name: depth for name, depth in depths if not depth.ready}
    times = [one for one in times if one not in unsampled or one.queue in samples]
    if not times:
        return set()
    now, minute = times[0].now, times[0].minute
    reclaimed = [
        one.queue
        for one in times
        if reports[one.queue].counted.reclaim_ran
        and now - one.reclaimed_at >= RECLAIM_RESOLUTION // MICROSECOND
    ]

    def save(cursor: Cursor) -> None:
        _set_time(cursor, "reclaimed_at", now, reclaimed)
        rows = [
            (name, minute, 0, samples[name].scheduled, samples[name].leased, 0.0, "{}", 0, 0, 0, 0)
            for name in _set_time(cursor, "sampled_at", minute, list(samples))
        ]
        SAMPLE_MINUTE.run(cursor, rows)
        workers = [row for one in times for row in reports[one.queue].worker_rows(one.queue, now)]
        SAVE_WORKERS.run(cursor, workers)

    store.transact(save, durable=False)
    return {one.queue for one in times}


def _set_time(cursor: Cursor, column: str, value: int, names: Sequence[str]) -> list[str]:
    """Update these queues' totals, except those that another writer has locked. Return them."""
    if not names:
        return []
    rows = cursor.rows(
        f"SELECT queue FROM {TOTALS} WHERE queue IN {placeholders(names)}"
        + cursor.dialect.lock_skip,
        names,
    )
    if locked := [name for (name,) in rows]:
        sql = f"UPDATE {TOTALS} SET {column} = %s WHERE queue IN {placeholders(locked)}"
        cursor.run(sql, [value, *locked])
    return locked
