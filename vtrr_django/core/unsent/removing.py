"""Delete unsent jobs. Do that before deleting jobs in Redis, where they go from here."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final
from uuid import uuid4

from vtrr_django.core.base import BaseQueue
from vtrr_django.core.unsent.completing import already_stored, discard
from vtrr_django.db.cursor import MAX_KEYS
from vtrr_django.engines.shared.unsent import UnsentRows
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.limits.availability import guard

WAIT_SECONDS: Final = 2.0
"""How long to wait for a process that has claimed a row. After that, it has probably died."""


def remove(queue: BaseQueue, **conditions: Any) -> Iterator[list[str]]:
    """Delete the queue's rows that meet these conditions, in chunks. This works without Redis.

    Yield the ids of the jobs that are gone, which omits any that Redis is known to have too.
    """
    rows, deadline = UnsentRows(queue.name), math.inf
    rows.store.lock_for_writing()
    matching = rows.filter(**conditions).order_by("seq").values_list("seq", flat=True)
    while True:
        is_late, is_complete = time.monotonic() > deadline, True
        remaining = matching
        while seqs := rows.read(remaining[:MAX_KEYS]):
            claim = uuid4().hex
            if count := rows.claim(claim, seqs, force=is_late):
                yield _remove_claimed(queue, claim)
            is_complete &= count == len(seqs)
            remaining = matching.filter(seq__gt=seqs[-1])
        if is_complete or is_late:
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
