"""List a batch's first failed and pending jobs, with their errors and why they are waiting."""

from __future__ import annotations

from dataclasses import asdict
from functools import cache
from typing import Any, Final

from django.db.models.functions import Left

from vtrr_django.admin import markup
from vtrr_django.admin.arguments import MAX_PAYLOAD_LENGTH, task_cell
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.explanation import badge_state, reason_rows
from vtrr_django.batches.reading import BatchReader
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.exceptions import OUTAGE_ERRORS
from vtrr_django.models import BatchMember, FailedJob
from vtrr_django.models.batches import FAILED, PENDING
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.explain import explain_job, job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot

MAX_LISTED: Final = 20


class MemberRows:
    """Builds the rows of a batch's page. ``error`` is set if a member's queue is unavailable."""

    def __init__(self, view: QueueView, batch_id: str) -> None:
        self._view, self._batch_id = view, batch_id
        self._reader = BatchReader(view.queue)
        self._see_payloads = has_perm(view.request, SEE_PAYLOADS)
        self._snapshot = cache(Snapshot)
        self.error = ""

    def failed(self) -> list[dict[str, Any]]:
        members = self._members(FAILED)
        jobs = FailedJob.objects.using(self._reader.store.alias).filter(
            queue__in={one.queue for one in members}, id__in=[one.job_id for one in members]
        )
        shown = "reason" if self._see_payloads else "error_class"
        rows = jobs.values_list(
            "queue", "id", "task_name", Left("payload", MAX_PAYLOAD_LENGTH + 1), shown
        )
        details = {
            (queue, key): {"task": self._task(task, payload), "error": markup.truncate(error, 300)}
            for queue, key, task, payload, error in self._reader.read(rows)
        }
        return [self._link(one) | details.get((one.queue, one.job_id), {}) for one in members]

    def pending(self) -> list[dict[str, Any]]:
        rows = [self._link(one) | self._explain(one) for one in self._members(PENDING)]
        return sorted(rows, key=lambda row: row.get("order", (0,)))

    def _explain(self, member: BatchMember) -> dict[str, Any]:
        if member.store == UNSENT_STORE:
            return {"reasons": [asdict(job_reasons.unsent())]}
        if self.error or (queue := declared_queues().get(member.queue)) is None:
            return {}
        try:
            if (job := queue.job(member.job_id)) is None:
                return {}  # It has just ended.
            explanation = explain_job(snapshot := self._snapshot(queue), job)
        except OUTAGE_ERRORS as error:
            self.error = str(error)
            return {}
        state = badge_state(job, explanation)
        return {
            "task": self._task(job.task_name, job.payload),
            "state": state,
            "badge": markup.state_badge(state),
            "reasons": reason_rows(self._view, snapshot, job, explanation),
            "order": (state != "leased", job.ready_at or snapshot.now),
        }

    def _members(self, state: int) -> list[BatchMember]:
        return self._reader.read(self._reader.in_state(self._batch_id, state)[:MAX_LISTED])

    def _link(self, member: BatchMember) -> dict[str, Any]:
        url = self._view.links.job(member.queue, member.job_id)
        return {"name": markup.name(member.job_id), "url": url}

    def _task(self, task_name: str, payload: str) -> str:
        return task_cell(task_name, payload if self._see_payloads else None)


def take_shared_reasons(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the reasons that all waiting rows have, and leave only their sentences in the rows."""
    lists = [row["reasons"] for row in rows if row.get("reasons")]
    shared = [one for first in lists[:1] for one in first if all(one in own for own in lists)]
    for own in lists:
        own[:] = [{"message": one["message"]} if one in shared else one for one in own]
    return shared
