"""Create a batch whose process died between two commits.

A batch is in its queue's ``DATABASE``. If that is not the default one, it is written after its
members' records have been committed, so those describe it in ``Record.batch``:

- ``group`` is shared by the records of one ``with`` block.
- ``targets`` has the tenant and the members' state for the id of each batch.
- ``new`` has a new batch's fields, in the first record only.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from vtrr_django.db.bulk_insert import insert_rows
from vtrr_django.db.cursor import Cursor
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.engines.shared.members import NEW_MEMBERS
from vtrr_django.engines.shared.record_format import Record
from vtrr_django.models import Batch, JobRecord
from vtrr_django.models.records import NEW, UNCONFIRMED
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.limits.unsent import job_records


def save_batches(queue: BaseQueue, records: Sequence[Record]) -> None:
    """Save the batches of these records with all of their members, unless they exist."""
    for group in {one.batch["group"] for one in records if one.batch}:
        _save(queue, group)


def _save(queue: BaseQueue, group: str) -> None:
    records, store = job_records(queue.engine), Store(queue.config.database)
    rows = JobRecord.objects.using(records.store.alias)
    rows = rows.filter(stage=UNCONFIRMED, sender=NEW, details__contains=group).order_by("seq")
    members: list[tuple[object, ...]] = []
    new: Mapping[str, Any] | None = None
    for name, job_id, key, task, details in records.read(
        rows.values_list("queue", "id", "partition_key", "task_name", "details")
    ):
        with suppress(ValueError, KeyError):  # Sending a corrupt record fails its job.
            batch = json.loads(details)["batch"]
            new = batch.get("new", new)
            for batch_id, (tenant, state) in batch["targets"].items():
                members.append((name, job_id, batch_id, state, UNSENT_STORE, key == tenant, task))

    def write(cursor: Cursor) -> None:
        if new is not None:
            batch = Batch(**new, created_at=from_microseconds(cursor.now()))
            Batch.objects.using(store.alias).bulk_create([batch], ignore_conflicts=True)
        insert_rows(cursor, [NEW_MEMBERS], members)

    store.transact(write, timeouts=slow(len(members)))
