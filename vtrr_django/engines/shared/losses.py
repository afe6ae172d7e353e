"""Notice that Redis has lost a queue's jobs, as in a restart without persistence.

The database keeps each store's last count of jobs. If the keys that should hold them are gone, they
were lost. An empty queue has nothing to lose, so the count must follow when a queue drains. Besides
each inventory, it is therefore saved whenever it has doubled or halved after jobs have ended.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Final

from django.db.models import QuerySet
from django.utils.translation import gettext

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.formats import format_count, format_time
from vtrr_django.domain.job.stores import Census, Inventory
from vtrr_django.engines.base import Engine
from vtrr_django.models import StoreSighting

logger = logging.getLogger("vtrr_django.queue")

WARN_FOR: Final = timedelta(days=1)


@dataclass(frozen=True)
class Loss:
    """A queue's store had ``jobs`` at the time ``counted_at``, and has lost its data since."""

    queue: str
    store: str
    jobs: int
    counted_at: datetime

    def __str__(self) -> str:
        return gettext(
            "Redis at %(store)s lost the jobs of queue %(queue)s after %(time)s. The last known "
            "backlog without records in the database was %(jobs)s. Enqueue that work again. With "
            "RELIABLE_ENQUEUE, which is the default, such jobs are restored automatically."
        ) % {
            "store": self.store,
            "queue": self.queue,
            "time": format_time(self.counted_at, "%Y-%m-%d %H:%M:%S"),
            "jobs": format_count(self.jobs),
        }


def find(engines: Sequence[Engine]) -> list[Loss]:
    """Return the losses of the last day, and those that no maintenance has recorded yet."""
    losses = []
    watched = [engine for engine in engines if engine.can_lose_jobs]
    for alias in dict.fromkeys(engine.config.database for engine in watched):
        store, own = Store(alias), [one for one in watched if one.config.database == alias]
        rows = _rows(store).filter(queue__in=[engine.name for engine in own])
        seen: list[StoreSighting] = store.with_retries(partial(list, rows))
        now = from_microseconds(store.now())
        for engine in own:
            if row := _row_of_lost_jobs(engine, seen):
                _add_loss(row, now)
        losses += [loss for row in seen if (loss := _recent_loss(row, now))]
    return losses


def recount(engine: Engine) -> None:
    """Update the count after jobs have left the store, if it has changed by much."""
    census = engine.census(remember=True)
    if census.is_intact and census.has_changed:  # The next inventory records a loss.
        store = Store(engine.config.database)
        store.write(
            f"UPDATE {StoreSighting._meta.db_table} "
            f"SET jobs = %s, counted_at = {store.dialect.clock} WHERE queue = %s AND store = %s",
            [census.jobs, *store.dialect.clock_params(), engine.name, engine.store_id],
        )


def take_census(engine: Engine) -> Census | None:
    """Check whether the store has lost its jobs, record that, and return its current count."""
    if not engine.can_lose_jobs:
        return None
    if (census := engine.census(remember=True)).is_intact:
        return census
    _record(engine)
    return engine.census(remember=True)


def _record(engine: Engine) -> None:
    """Save and log a loss, if there was one. Then mark the store as one that the database knows."""
    store = Store(engine.config.database)
    own = _rows(store).filter(queue=engine.name)
    if row := _row_of_lost_jobs(engine, store.with_retries(partial(list, own))):
        now = from_microseconds(store.now())
        unchanged = _rows(store).filter(pk=row.pk, counted_at=row.counted_at)
        loss = Loss(row.queue, row.store, *_count(row))
        _add_loss(row, now)
        fields = {name: getattr(row, name) for name in ("lost_jobs", "lost_after", "lost_at")}
        if store.transact(lambda cursor: unchanged.update(jobs=0, counted_at=now, **fields)):
            logger.error("%s", loss, extra={"queue": engine.name})
    engine.add_store_alias()


def _rows(store: Store) -> QuerySet[StoreSighting]:
    return StoreSighting.objects.using(store.alias)


def _row_of_lost_jobs(engine: Engine, seen: Sequence[StoreSighting]) -> StoreSighting | None:
    """Return the row with the store's newest count, under any address, if those jobs are gone.

    The store is checked after the rows were read, because another process may be recording the
    loss, and then count new jobs.
    """
    own = (one for one in seen if one.queue == engine.name and engine.store_id in one.aliases)
    row = max(own, key=lambda one: _count(one)[1], default=None)
    return row if row and _count(row)[0] and not engine.census(remember=False).is_intact else None


def _count(row: StoreSighting) -> tuple[int, datetime]:
    """Return the last count and its time. Older releases only save the inventory."""
    if row.counted_at is not None and row.counted_at >= row.seen_at:
        return row.jobs or 0, row.counted_at
    return Inventory(**(row.inventory or {})).jobs, row.seen_at


def _recent_loss(row: StoreSighting, now: datetime) -> Loss | None:
    if row.lost_at is None or row.lost_after is None or now - row.lost_at > WARN_FOR:
        return None
    return Loss(row.queue, row.store, row.lost_jobs or 0, row.lost_after)


def _add_loss(row: StoreSighting, now: datetime) -> None:
    """Mark the last counted jobs as lost, in addition to any recent loss. The caller saves it."""
    jobs, counted_at = _count(row)
    earlier = _recent_loss(row, now)
    row.lost_jobs = jobs + (earlier.jobs if earlier else 0)
    row.lost_after = earlier.counted_at if earlier else counted_at
    row.lost_at = now
