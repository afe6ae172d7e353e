"""Store the token buckets of ``RATE`` in the database, for every engine.

Queues in different stores can share such a bucket. A tenant's is stored with its partition instead,
so that a lease spends its token in the same operation.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from typing import TypeVar, cast

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.procedures import Declined, Procedures
from vtrr_django.db.store import Conflict, Store
from vtrr_django.domain.leasing.rate_bucket import Refund, Reservation, SharedBucket, Wakeup
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.sql.procedures.calls import encode_rate
from vtrr_django.engines.sql.procedures.source import prefix
from vtrr_django.models.tables import BUCKET

T = TypeVar("T")

_SELECT = f"SELECT state FROM {BUCKET} WHERE name = %s"


@dataclass
class BucketRow:
    """Reads and changes the database row with the token bucket that enforces a ``RATE``."""

    name: str
    store: Store

    def __post_init__(self) -> None:
        self._procedures = Procedures(self.store, prefix, {"bucket": self.name})

    def reserve(self, request: Reservation) -> tuple[int, int]:
        count, wait = self._apply(request.reserve, "reserve", **asdict(request) | _rate(request))
        return count, wait

    def settle(self, request: Reservation, used: int) -> int | None:
        values = asdict(request) | _rate(request)
        return self._apply(partial(request.settle, used=used), "settle", used=used, **values)

    def refund(self, refund: Refund) -> None:
        began = time.monotonic()

        def change(bucket: SharedBucket, now: int) -> None:
            refund.apply(bucket, round((time.monotonic() - began) * SECOND))

        self._apply(change, "refund", leases=refund.leases, **_rate(refund))

    def claim_wakeup(self, seconds: float, own: int | None) -> tuple[int | None, float]:
        """Decide if the caller must send a Celery trigger for when the rate allows the next job.

        That is in ``seconds``. Return the new trigger's due time (None if one that was already sent
        will do) and the seconds until it arrives. ``own`` is the due time of the trigger that the
        caller is handling, if any. Due times are in Unix microseconds.
        """
        wakeup = Wakeup(round(seconds * SECOND), own)
        stamp, delay = self._apply(wakeup.apply, "wakeup", **wakeup._asdict())
        return stamp, delay / SECOND

    def _apply(self, change: Callable[[SharedBucket, int], T], kind: str, **values: object) -> T:
        """Change the bucket by stored procedure (action ``kind``), or else with ``change``."""
        if self._procedures.usable:
            with suppress(Declined):
                return cast("T", self._procedures.call("change_bucket", values | {"kind": kind}))
        return self.change(change)

    def read(self) -> tuple[SharedBucket, int]:
        """Return the token bucket without locking it, and the database's time in microseconds."""
        dialect = self.store.dialect
        [(now, state)] = self.store.read(
            f"SELECT {dialect.clock}, ({_SELECT})", [*dialect.clock_params(), self.name]
        )
        return SharedBucket(**json.loads(state or "{}")), int(now)

    def change(self, change: Callable[[SharedBucket, int], T]) -> T:
        """Call ``change(bucket, now)`` under a lock, and save it. ``now`` is in microseconds."""

        def work(cursor: Cursor) -> T:
            before, now = self._lock(cursor)
            bucket = SharedBucket(**json.loads(before))
            result = change(bucket, now)
            if (state := json.dumps(vars(bucket), sort_keys=True)) != before:
                cursor.run(f"UPDATE {BUCKET} SET state = %s WHERE name = %s", [state, self.name])
            return result

        # A crash may lose the latest commits, but a restart takes longer than the time they cover.
        return self.store.transact(work, durable=False)

    def _lock(self, cursor: Cursor) -> tuple[str, int]:
        """Lock or create the row. Return its JSON, and the time in microseconds after locking."""
        dialect = cursor.dialect
        clock = "NULL" if dialect.waited is None else f"{dialect.clock} + {dialect.waited}"
        select = f"SELECT state, {clock} FROM {BUCKET} WHERE name = %s{dialect.lock_wait}"
        for state, now in cursor.rows(select, [self.name]):
            return str(state), int(now or cursor.now())
        insert = f"{dialect.insert_new} {BUCKET} (name, state) VALUES (%s, '{{}}')"
        if not cursor.run(insert + dialect.ignore_conflict.format(key="name"), [self.name]):
            raise Conflict("Another transaction added the same rate.")
        return "{}", cursor.now()


def _rate(change: Reservation | Refund) -> dict[str, str]:
    return {"rate": encode_rate(change.rate)}
