"""Measure a resumable job's wait from its last yield.

It keeps its ready time, which is also its place in the backlog, but saves its steps when it yields.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Final

from django.db.models import Max

from vtrr_django.db.store import Store
from vtrr_django.domain.job import JobPage
from vtrr_django.models import JobStep
from vtrr_django.queues.queue import Queue

MAX_PAGES: Final = 20
"""The number of tenants whose jobs are read. The others wait from their last saved step."""

PAGE_SIZE: Final = 100


def last_saves(queue: Queue, field: str, **filters: object) -> dict[str, datetime]:
    """Return when a step was last saved, for each value of a field of ``JobStep``."""
    store = Store(queue.config.database)
    rows = JobStep.objects.using(store.alias).filter(queue=queue.name, **filters)
    return store.with_retries(lambda: dict(rows.values_list(field).annotate(Max("updated_at"))))


def waiting_since(oldest: datetime, page: JobPage, saves: Mapping[str, datetime]) -> datetime:
    """Correct a tenant's ``oldest_ready_at``, given its first ready jobs and their last saves."""
    ready = {job.id: job.ready_at or oldest for job in page.jobs}
    if page.next is not None and oldest < min(ready.values()):
        return oldest  # That job has a lower priority, so it is on a later page.
    return min(max(at, saves.get(job_id, at)) for job_id, at in ready.items())
