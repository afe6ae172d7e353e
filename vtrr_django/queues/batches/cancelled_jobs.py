"""Select the failed jobs that bulk requeues skip, because their work was cancelled."""

from __future__ import annotations

from django.db.models import Exists, OuterRef, Q

from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.models.batches import FAILED, Batch, BatchMember

IS_MARKED = Q(error_class=STOPPED) | Q(cancelled=True)
"""The condition for the failed jobs whose own rows show it."""


def is_cancelled() -> Q:
    """Return the condition for stopped jobs, and for members whose batches were all cancelled."""
    members = BatchMember.objects.filter(queue=OuterRef("queue"), job_id=OuterRef("id"))
    batch = Batch.objects.filter(id=OuterRef("batch"))

    def has_batch(*, is_wanted: bool) -> Exists:
        found = Exists(batch.filter(cancel_requested_at__isnull=is_wanted))
        return Exists(members.filter(found, state=FAILED))

    return IS_MARKED | (has_batch(is_wanted=False) & ~has_batch(is_wanted=True))
