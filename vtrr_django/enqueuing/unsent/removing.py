"""Delete unsent jobs. Do that before deleting jobs in Redis, where they go from here."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final
from uuid import uuid4

from vtrr_django.db.cursor import MAX_KEYS
from vtrr_django.domain.chunks import chunked
from vtrr_django.engines.shared.unsent import UnsentRows
from vtrr_django.enqueuing.base import BaseQueue
from vtrr_django.enqueuing.unsent.completing import already_stored, discard
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.limits.availability import guard

WAIT_SECONDS: Final = 2.0
"""How long to wait for a process that has claimed a row. After that, it has probably died."""


def remove_ids(queue: BaseQueue, ids: Sequence[str]) -> Iterator[list[str]]:
    """Delete the rows with these ids, in chunks. This works without Redis.

    Yield the ids of the jobs that are gone, which omits any that Redis is known to have too.
    """
    return _remove(queue, lambda rows: rows.seqs_of(ids))


def remove_all(
    queue: BaseQueue, partition_key: str | None, tasks: Collection[str] = ()
) -> Iterator[list[str]]:
    """Like :func:`remove_ids`, for a tenant's rows or for all, optionally only of some tasks."""
    return _remove(
        queue, lambda rows: rows.read(rows.of(partition_key, tasks).values_list("seq", flat=True))
    )


def _remove(queue: BaseQueue, find: Callable[[UnsentRows], list[int]]) -> Iterator[list[str]]:
    rows = UnsentRows(queue.name)
    rows.store.lock_for_writing()
    deadline = math.inf
    while remaining := sorted(find(rows)):
        is_late, count = time.monotonic() > deadline, 0
        for seqs in chunked(remaining, MAX_KEYS):
            claim = uuid4().hex
            if claimed := rows.claim(claim, [[seq] for seq in seqs], force=is_late):
                count += len(claimed)
                yield _remove_claimed(queue, claim)
        if is_late or count == len(remaining):
            return
        deadline = min(deadline, time.monotonic() + WAIT_SECONDS)
        time.sleep(0.02)


def _remove_claimed(queue: BaseQueue, claim: str) -> list[str]:
    engine, returned_ids = queue.engine, UnsentRows(queue.name).claimed_ids(claim)
    ids, stored = list(returned_ids), set()
    with suppress(StoreUnavailable), guard(engine):
        # If ids can be used again, a finished job may be an earlier one.
        reuses_ids = engine.config.rerun_finished_ids
        stored = engine.live_ids(ids) if reuses_ids else already_stored(engine, ids)
    discard(queue, claim, ids, stored)
    return [one for one in ids if one not in stored and returned_ids[one] == one]
