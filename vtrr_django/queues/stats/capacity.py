"""Add up the slots of a queue's workers, so that ``RESERVE`` knows which are the last free ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from vtrr_django.db.cursor import Cursor, placeholders
from vtrr_django.db.store import Store
from vtrr_django.domain.leasing.request import REPORT_SECONDS
from vtrr_django.queues.stats.statements import WORKERS, Upsert

_ALIVE: Final = round(3 * REPORT_SECONDS * 1_000_000)

_SAVE: Final = Upsert(
    table=WORKERS,
    key=("queue", "worker_id"),
    replaced=("seen_at", "slots"),
    fixed=("started_at", "jobs", "holding"),
)


def save_slots(store: Store, slots: Mapping[tuple[str, str], int]) -> None:
    """Record how many jobs workers can run at once, by queue and worker id."""

    def work(cursor: Cursor) -> None:
        now = cursor.now()
        _SAVE.run(cursor, [(*key, now, slots[key], now, 0, 0) for key in sorted(slots)])

    store.transact(work, durable=False)


def read_slots(store: Store, queues: Sequence[str]) -> Counter[str]:
    """Add up each queue's live workers' slots. One that reports none counts with its leases."""
    rows = store.read(
        f"SELECT queue, SUM(COALESCE(slots, holding)) FROM {WORKERS} "
        f"WHERE queue IN {placeholders(queues)} AND seen_at > {store.dialect.clock} - {_ALIVE} "
        "GROUP BY queue",
        [*queues, *store.dialect.clock_params()],
    )
    return Counter({name: int(total) for name, total in rows})
