"""Turn the unsent jobs of release 0.6.0 into job records."""

from __future__ import annotations

import math
import time
from typing import Final

from django.db import DEFAULT_DB_ALIAS

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.fields import to_microseconds
from vtrr_django.domain.job.receipts import with_receipts
from vtrr_django.engines.shared.record_format import Record, Row
from vtrr_django.exceptions import DataRejected
from vtrr_django.models import UnsentJob
from vtrr_django.models.records import LEFT, UNCONFIRMED
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.unsent.failing import fail_record
from vtrr_django.queues.limits.unsent import job_records

_CHUNK: Final = 100


def import_unsent(
    queue: BaseQueue, partition_key: str | None = None, deadline: float = math.inf
) -> bool:
    """Import the rows, or a tenant's. Return whether the monotonic ``deadline`` came first."""
    if queue.config.database != DEFAULT_DB_ALIAS:
        return False
    records = job_records(queue.engine)
    store, rows = records.store, UnsentJob.objects.using(DEFAULT_DB_ALIAS).filter(queue=queue.name)
    if partition_key is not None:
        rows = rows.filter(partition_key=partition_key)
    if not store.with_retries(rows.exists):
        return False
    free = rows.order_by("partition_key", "seq").select_for_update(skip_locked=True)

    def move(cursor: Cursor) -> int:
        found, loaded = list(free[:_CHUNK]), []
        for one in found:
            try:
                [job] = with_receipts([_row(one).load().job])
            except DataRejected as error:
                fail_record(queue, _row(one), error)
            else:
                loaded.append(Record(one.id, job))
        records.insert(cursor, loaded, sender=LEFT, beside=True)
        rows.filter(pk__in=[one.pk for one in found]).delete()
        return len(found)

    while store.transact(move) == _CHUNK:
        if time.monotonic() > deadline:
            return True
    return False


def _row(one: UnsentJob) -> Row:
    names = one.seq, one.job_id, "", one.msg_id, one.partition_key, one.task_name, ""
    return Row(*names, UNCONFIRMED, LEFT, to_microseconds(one.created_at), one.details, one.payload)
