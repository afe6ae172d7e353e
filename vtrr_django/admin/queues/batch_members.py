"""List a batch's first failed and pending jobs, with their errors and why they are waiting."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict
from functools import cache, partial
from typing import Any, Final

from django.db.models.functions import Left
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.arguments import MAX_PAYLOAD_LENGTH, task_cell
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.explanation import badge_state, reason_rows
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.exceptions import OUTAGE_ERRORS
from vtrr_django.models import BatchMember, FailedJob
from vtrr_django.models.batches import FAILED, PENDING
from vtrr_django.queues.batches.reading import BatchReader
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.explain import explain_job, job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.paused_jobs import is_waiting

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
            (queue, key): {
                "url": self._failed_url(queue, key),
                "task": self._task(task, payload),
                "error": markup.truncate(error, 300),
            }
            for queue, key, task, payload, error in self._reader.read(rows)
        }
        gone = {"error": gettext("This job was discarded or removed from the history.")}
        return [_name(one) | details.get((one.queue, one.job_id), gone) for one in members]

    def pending(self) -> list[dict[str, Any]]:
        members = self._members(PENDING)
        jobs = cache(partial(self._live_jobs, members))
        rows = [_name(one) | self._explain(one, jobs) for one in members]
        return sorted(rows, key=lambda row: row.get("order", (0,)))

    def _live_jobs(self, members: list[BatchMember], queue: Queue) -> dict[str, JobInfo]:
        """Read one queue's members, and the locks that their explanations need."""
        jobs = queue.engine.jobs_by_id([one.job_id for one in members if one.queue == queue.name])
        if waiting := list(filter(is_waiting, jobs.values())):
            self._snapshot(queue).load_locks(waiting)
        return jobs

    def _explain(
        self, member: BatchMember, jobs: Callable[[Queue], dict[str, JobInfo]]
    ) -> dict[str, Any]:
        if (queue := declared_queues().get(member.queue)) is None:
            return {}
        link = {"url": self._view.links.job(member.queue, member.job_id)}
        if member.store == UNSENT_STORE:
            return link | {"reasons": [asdict(job_reasons.unsent())]}
        if self.error:
            return link
        try:
            if (job := jobs(queue).get(member.job_id)) is None:
                return {}  # It has just ended or been removed.
            explanation = explain_job(snapshot := self._snapshot(queue), job)
        except OUTAGE_ERRORS as error:
            self.error = str(error)
            return link
        state = badge_state(job, explanation)
        return link | {
            "task": self._task(job.task_name, job.payload),
            "state": state,
            "badge": markup.state_badge(state),
            "reasons": reason_rows(self._view, snapshot, job, explanation),
            "order": (state != "leased", job.ready_at or snapshot.now),
        }

    def _members(self, state: int) -> list[BatchMember]:
        return self._reader.read(self._reader.in_state(self._batch_id, state)[:MAX_LISTED])

    def _failed_url(self, queue: str, job_id: str) -> str:
        if queue in declared_queues():
            return self._view.links.job(queue, job_id)
        return self._view.links.finished_job(FailedJob, queue, job_id)

    def _task(self, task_name: str, payload: str) -> str:
        return task_cell(task_name, payload if self._see_payloads else None)


def _name(member: BatchMember) -> dict[str, Any]:
    return {"name": markup.name(member.job_id)}


def take_shared_reasons(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the reasons that all waiting rows have, and leave only their sentences in the rows."""
    lists = [row["reasons"] for row in rows if row.get("reasons")]
    shared = [one for first in lists[:1] for one in first if all(one in own for own in lists)]
    for own in lists:
        own[:] = [{"message": one["message"]} if one in shared else one for one in own]
    return shared
