"""Pause, throttle and configure a queue and its partitions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.settings.per_tenant import Plan
from vtrr_django.domain.settings.rates import MAX_WAIT, SECOND
from vtrr_django.engines.base import NO_SHARES
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.shared.queue_row import current_period
from vtrr_django.engines.sql.partitions import REFRESH_CHUNK, Partitions
from vtrr_django.models.tables import PARTITION, QUEUE

_PLANS = Lookup(PARTITION, "partition_key", "partition_key, declared_rate, declared_limit")
_THROTTLE = "throttled_until = CASE WHEN throttled_until > %s THEN throttled_until ELSE %s END"


@dataclass
class Controls:
    """Pauses, throttles and configures one queue and its tenants. A key of None means the queue."""

    name: str
    store: Store
    partitions: Partitions

    def update(
        self,
        key: str | None,
        assignments: str,
        values: Sequence[object],
        shares: Mapping[str, float] = NO_SHARES,
    ) -> None:
        if key is not None:
            self.partitions.configure([key], assignments, values, shares)
            return

        def work(cursor: Cursor) -> None:
            current_period(cursor, self.name)
            cursor.run(f"UPDATE {QUEUE} SET {assignments} WHERE queue = %s", [*values, self.name])

        self.store.transact(work)

    def set_paused(self, key: str | None, paused: bool, shares: Mapping[str, float]) -> None:
        assignments = "paused = %s" if paused else "paused = %s, throttled_until = NULL"
        self.update(key, assignments, [paused], shares)
        if key is None and not paused:
            self.partitions.notifier.send()

    def throttle(self, key: str | None, seconds: float) -> None:
        self.store.lock_for_writing()
        until = self.store.now() + round(seconds * SECOND)
        self.update(key, _THROTTLE, [until, until])

    def declare(self, plans: Mapping[str, Plan]) -> None:
        """Store tenants' rates and limits. Only partitions whose values differ are locked."""
        rows = self.store.call(lambda cursor: _PLANS.rows(cursor, self.name, plans))
        stored = {key: (rate, limit) for key, rate, limit in rows}
        changed = defaultdict(list)
        for key, plan in plans.items():
            if stored.get(key) != (values := (str(plan.rate or ""), plan.limit)):
                changed[values].append(key)
        assignments = "declared_rate = %s, declared_limit = %s"
        for values, keys in changed.items():
            for chunk in chunked(keys, REFRESH_CHUNK):
                self.partitions.configure(chunk, assignments, values, NO_SHARES)

    def skip_limits(self) -> None:
        """End all throttles and fill the tenants' token buckets, for tests."""
        self.update(None, "throttled_until = NULL", [])
        self.store.write(
            f"UPDATE {PARTITION} SET empty_at = NULL, throttled_until = NULL, "
            "blocked_until = blocked_until - %s WHERE queue = %s",
            [MAX_WAIT, self.name],
        )
