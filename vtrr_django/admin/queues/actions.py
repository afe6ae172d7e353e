"""Handle the buttons on the queue pages."""

from __future__ import annotations

import re
import sys
from contextlib import suppress
from time import monotonic
from typing import Final

from django.contrib import messages
from django.db.models import QuerySet
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.bulk.actions import ACTIONS, cancelled_message, no_callback_message
from vtrr_django.admin.markup import capped_count, number
from vtrr_django.admin.permissions import PURGE, REQUEUE, STEER, has_perm
from vtrr_django.admin.queues.changes import ButtonView
from vtrr_django.db.store import Store
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.job.requeued import Requeued
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError, count_progress
from vtrr_django.models import FailedJob
from vtrr_django.queues.all_tenants import or_all
from vtrr_django.queues.batches.cancelled_jobs import is_cancelled
from vtrr_django.queues.by_task.names import find_task, is_paused
from vtrr_django.queues.requeue import Requeue, failed_jobs, pages_to_requeue
from vtrr_django.queues.stats.reader import MAX_HISTORY_COUNT

ACTION_PERMISSIONS: Final = {
    "pause": STEER,
    "resume": STEER,
    "pause_task": STEER,
    "resume_task": STEER,
    "reclaim": STEER,
    "requeue": REQUEUE,
    "cancel": PURGE,
    "stop": PURGE,
    "force_stop": PURGE,
    "cancel_batch": PURGE,
}
"""The methods of ``ActionView`` that a URL can name, and their permissions."""

RESUME_SECONDS: Final = 5.0
REQUEUE_SECONDS: Final = 5.0


class ActionView(ButtonView):
    """Run an action that has been confirmed, or that needs no confirmation."""

    def has_permission(self) -> bool:
        verb = self.kwargs["verb"]
        if verb not in ACTION_PERMISSIONS:
            raise Http404(gettext("Unknown action: %(action)s") % {"action": verb})
        return super().has_permission() and has_perm(self.request, ACTION_PERMISSIONS[verb])

    def post(self, request: HttpRequest, verb: str) -> HttpResponse:
        try:
            getattr(self, verb)()
        except (*OUTAGE_ERRORS, ValidationError) as error:
            self.report_error(error)
        return self.redirect_back()

    def pause(self) -> None:
        if self._stats().paused:
            self.notify(gettext("Already paused."))
            return
        self.attempt(gettext("Tried to pause."), lambda: self.queue.pause(or_all(self.key)))
        detail = gettext("Running jobs will finish. No new jobs will start.")
        self.changed(gettext("Paused."), detail)

    def resume(self) -> None:
        stats = self._stats()
        limiter = self.queue.limits.limiter if self.key is None else None
        if not (stats.paused or stats.is_throttled or (limiter and limiter.has_debt())):
            self.notify(gettext("Not paused, so there is nothing to resume."))
            return
        self.attempt(gettext("Tried to resume."), lambda: self.queue.resume(or_all(self.key)))
        done = [gettext("Resumed.")] if stats.paused else []
        if stats.is_throttled:
            done.append(gettext("Ended the throttle."))
        self.changed(" ".join(done) or gettext("Ended the wait for the rate."))

    def _stats(self) -> PartitionStats | QueueStats:
        if self.key is None:
            return self.queue.engine.status()
        [stats] = self.queue.partitions(self.key) or [PartitionStats(partition_key=self.key)]
        return stats

    def pause_task(self) -> None:
        name, was_paused = self._read_task()
        shown = {"task": markup.escape_invisible(name)}
        if was_paused:
            self.notify(gettext("Task %(task)s is already paused.") % shown)
            return
        tried = gettext("Tried to pause task %(task)s.") % shown
        self.attempt(tried, lambda: self.queue.pause_task(name))
        detail = gettext("Its running jobs will finish, and no others will start.")
        self.changed(gettext("Paused task %(task)s.") % shown, detail)

    def resume_task(self) -> None:
        name, was_paused = self._read_task()
        shown = {"task": markup.escape_invisible(name)}
        if not was_paused:
            self.notify(gettext("Task %(task)s is not paused.") % shown)
            return
        tried = gettext("Tried to resume task %(task)s.") % shown
        self.attempt(tried, lambda: self.queue.source.pauser.resume(name, RESUME_SECONDS))
        detail = ""
        if self.queue.engine.last_pauses.resume_id:
            detail = gettext("Workers will make the rest of its jobs ready.")
        self.changed(gettext("Resumed task %(task)s.") % shown, detail)

    def _read_task(self) -> tuple[str, bool]:
        """Return the full name of the form's task, and whether it is paused."""
        name = find_task(self.queue, self.request.POST.get("task", ""))
        return name, is_paused(self.queue, self.queue.engine.task_pauses(), name)

    def reclaim(self) -> None:
        n = self.attempt(gettext("Tried to reclaim leases."), self.queue.reclaim_and_dispatch)
        with suppress(*OUTAGE_ERRORS):  # Unsaved statistics are kept for the next call.
            self.queue.measure()
        if n:
            text = ngettext("Reclaimed %s expired lease.", "Reclaimed %s expired leases.", n)
            self.changed(text % number(n))
        else:
            self.notify(gettext("There are no expired leases to reclaim."))

    def requeue(self) -> None:
        ids, tried = self.request.POST.getlist("id"), gettext("Tried to requeue failed jobs.")
        if not ids:
            self._requeue_all(tried)
        elif result := self.attempt(tried, lambda: self.queue.requeue(ids), ids):
            n = result if isinstance(result, int) else len(result)
            self.changed(ACTIONS["requeue"].result(n), ids=result)
            self._warn_about(result)
        else:
            self.notify(gettext("The job has already been requeued or discarded."))

    def _requeue_all(self, tried: str) -> None:
        """Requeue the failed jobs up to the last one that the confirmation has counted."""
        last_seq = self.request.POST.get("last_seq", "")
        if not re.fullmatch(r"[0-9]{1,18}", last_seq):
            self.notify(
                gettext("Nothing was requeued. Confirm the requeue again."), messages.WARNING
            )
            return
        confirmed, detail = failed_jobs(self.queue).filter(seq__lte=int(last_seq)), ""
        result = self.attempt(tried, lambda: self._requeue_until_timeout(confirmed))
        requeued, skipped = (
            (result, 0) if isinstance(result, int) else (len(result), result.skipped)
        )
        if requeued:
            with suppress(*OUTAGE_ERRORS):  # They are requeued even if the rest can't be counted.
                if n := count_failed(failed_jobs(self.queue)):
                    detail = ngettext("%s failed job remains.", "%s failed jobs remain.", n)
                    detail %= capped_count(n)
            self.changed(ACTIONS["requeue"].result(requeued), detail)
        elif not skipped:
            self.notify(gettext("The jobs have already been requeued or discarded."))
        self._warn_about(result)

    def _requeue_until_timeout(self, rows: QuerySet[FailedJob]) -> Requeued:
        """If time runs out, the batches wait a minute for the user's next click."""
        operation, result = Requeue.paged(self.queue), Requeued()
        deadline = monotonic() + REQUEUE_SECONDS
        with count_progress(lambda: len(result)):
            for ids in pages_to_requeue(rows, sys.maxsize, result):
                if result and monotonic() >= deadline:
                    return result
                result.add(operation.selected(self.queue, ids))
        operation.end([self.queue])
        return result

    def _warn_about(self, result: Requeued | int) -> None:
        if isinstance(result, Requeued):
            if result.skipped:
                self.notify(cancelled_message(result.skipped), messages.WARNING)
            if result.without_callback:
                self.notify(no_callback_message(result.without_callback), messages.WARNING)

    def cancel(self) -> None:
        ids, detail = self.request.POST.getlist("id"), ""
        tried = ngettext("Tried to cancel %s job.", "Tried to cancel %s jobs.", len(ids))
        result = self.attempt(tried % number(len(ids)), lambda: self.queue.cancel(ids), ids)
        n = result if isinstance(result, int) else len(result)
        if not self.interrupted_by and (missed := len(set(ids)) - n):
            detail = missed_message(missed)
        if n:
            text = ngettext("Cancelled %s job.", "Cancelled %s jobs.", n)
            self.changed(text % number(n), detail, result)
        else:
            self.notify(gettext("No jobs were cancelled.") + f" {detail}")

    def force_stop(self) -> None:
        self.stop(force=True)

    def stop(self, *, force: bool = False) -> None:
        job_id = self.request.POST.get("id", "")
        tried = gettext("Tried to stop a job.")
        result = self.attempt(tried, lambda: self.queue.stop(job_id, force=force), [job_id])
        if result is None:
            self.notify(gettext("The job had already ended."))
        elif result != "requested":
            self.changed(gettext("Cancelled 1 job."), ids=[job_id])
        elif (job := self.queue.find(job_id)) and job.stopped:
            self.changed(gettext("Stopped 1 job."), ids=[job_id])
        elif force:
            self.changed(gettext("Requested a forced stop."), ids=[job_id])
        else:
            detail = gettext("A job that doesn't check for this runs until it ends.")
            self.changed(gettext("Asked a job to stop."), detail, [job_id])

    def cancel_batch(self) -> None:
        batch = self.queue.find_batch(self.request.POST.get("id", ""))
        if batch is None or batch.finished_at is not None:
            self.notify(gettext("The batch had already finished."))
            return
        tried = gettext("Tried to cancel batch {id}.").format(id=batch.id)
        self.attempt(tried, lambda: self.queue.cancel_batch(batch.id))
        self.changed(gettext("Cancelled batch {id}.").format(id=batch.id))


def missed_message(n: int) -> str:
    """Return the message for selected jobs that can no longer be cancelled."""
    return ngettext(
        "%s job was already running, finished or cancelled.",
        "%s jobs were already running, finished or cancelled.",
        n,
    ) % number(n)


def count_failed(rows: QuerySet[FailedJob]) -> int:
    """Count those failed jobs that a bulk requeue would take, up to a limit."""
    taken = rows.exclude(is_cancelled()).values("seq")[: MAX_HISTORY_COUNT + 1]
    return Store(rows.db).with_retries(taken.count)
