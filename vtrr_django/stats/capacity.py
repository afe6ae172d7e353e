"""Add up the slots of a queue's workers, so that ``RESERVE`` knows which are the last free ones."""

from __future__ import annotations

from typing import Final

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.leasing.demand import REPORT_SECONDS
from vtrr_django.stats.statements import WORKERS, Upsert

_ALIVE: Final = round(3 * REPORT_SECONDS * 1_000_000)

_SAVE: Final = Upsert(
    table=WORKERS,
    key=("queue", "worker_id"),
    replaced=("seen_at", "slots"),
    fixed=("started_at", "jobs", "holding"),
)


def report_slots(store: Store, queue: str, worker_id: str, slots: int) -> int:
    """Record one worker's slots, and return those of all live workers.

    A worker that doesn't report any, such as an older one, counts with the leases that it holds.
    """

    def work(cursor: Cursor) -> int:
        now = cursor.now()
        _SAVE.run(cursor, [(queue, worker_id, now, slots, now, 0, 0)])
        [(total,)] = cursor.rows(
            f"SELECT SUM(COALESCE(slots, holding)) FROM {WORKERS} "
            "WHERE queue = %s AND seen_at > %s",
            [queue, now - _ALIVE],
        )
        return int(total or 0)

    return store.transact(work, durable=False)
