"""Add up the slots of a queue's workers, so that ``RESERVE`` knows which are the last free ones."""

from __future__ import annotations

from typing import Final

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.leasing.request import REPORT_SECONDS
from vtrr_django.stats.statements import WORKERS, Upsert

_ALIVE: Final = round(3 * REPORT_SECONDS * 1_000_000)

_SAVE: Final = Upsert(
    table=WORKERS,
    key=("queue", "worker_id"),
    replaced=("seen_at", "slots"),
    fixed=("started_at", "jobs", "holding"),
)


def save_slots(store: Store, queue: str, worker_id: str, slots: int) -> None:
    """Record how many jobs a worker can run at once."""

    def work(cursor: Cursor) -> None:
        now = cursor.now()
        _SAVE.run(cursor, [(queue, worker_id, now, slots, now, 0, 0)])

    store.transact(work, durable=False)


def read_slots(store: Store, queue: str) -> int:
    """Add up the live workers' slots. One that reports none counts with the leases it holds."""
    [(total,)] = store.read(
        f"SELECT SUM(COALESCE(slots, holding)) FROM {WORKERS} "
        f"WHERE queue = %s AND seen_at > {store.dialect.clock} - {_ALIVE}",
        [queue, *store.dialect.clock_params()],
    )
    return int(total or 0)
