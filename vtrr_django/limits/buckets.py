"""Store the token buckets of ``RATE``. Queues of every engine keep them in the database."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Conflict, Store
from vtrr_django.domain.leasing.shared_bucket import SharedBucket
from vtrr_django.models.tables import BUCKET

T = TypeVar("T")

_SELECT = f"SELECT state FROM {BUCKET} WHERE name = %s"


@dataclass
class BucketRow:
    """One bucket in one database."""

    name: str
    store: Store

    def read(self) -> tuple[SharedBucket, int]:
        """Return the bucket without locking it, and the database's time."""
        dialect = self.store.dialect
        [(now, state)] = self.store.read(
            f"SELECT {dialect.clock}, ({_SELECT})", [*dialect.clock_params(), self.name]
        )
        return SharedBucket(**json.loads(state or "{}")), int(now)

    def change(self, change: Callable[[SharedBucket, int], T]) -> T:
        """Call a function with the locked bucket and the database's time, and save its changes."""

        def work(cursor: Cursor) -> T:
            before = self._lock(cursor)
            bucket = SharedBucket(**json.loads(before))
            result = change(bucket, cursor.now())
            if (state := json.dumps(vars(bucket), sort_keys=True)) != before:
                cursor.run(f"UPDATE {BUCKET} SET state = %s WHERE name = %s", [state, self.name])
            return result

        # A database that crashes and loses this commit takes longer to restart than it forgot.
        return self.store.transact(work, durable=False)

    def _lock(self, cursor: Cursor) -> str:
        dialect = cursor.dialect
        if rows := cursor.rows(_SELECT + dialect.lock_wait, [self.name]):
            return str(rows[0][0])
        insert = f"{dialect.insert_new} {BUCKET} (name, state) VALUES (%s, '{{}}')"
        if not cursor.run(insert + dialect.ignore_conflict, [self.name]):
            raise Conflict("Another transaction added the same rate.")
        return "{}"
