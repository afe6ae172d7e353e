"""The page that follows one job of a queue through all of its states."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.history.job_detail import (
    find_job,
    find_result,
    option_fields,
    outcome_fields,
    result_text,
    steps_text,
)
from vtrr_django.admin.history.lineage import Lineage
from vtrr_django.admin.history_queries import FinishedJob, HistoryModel
from vtrr_django.admin.links import job_key, quote_job_id, unquote_job_id
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.explanation import badge_state, reason_rows
from vtrr_django.admin.queues.locks import held_ids, lock_fields
from vtrr_django.admin.queues.progress import progress_cells, stop_badge
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.batch_status import BATCH_OPTION
from vtrr_django.domain.job.merging import has_yielded
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.domain.values import check_lookup_id
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.models import Batch, CompletedJob, FailedJob, JobResult, QueueState
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.explain import explain_job, job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.run_now import has_delay
from vtrr_django.redact import arguments_for_people, context_for_people

MAX_TEXT_LENGTH: Final = 100_000


class JobDetailView(QueueView):
    """Show a job from the queue's store or, failing that, from its history."""

    def get(self, request: HttpRequest, quoted_id: str) -> HttpResponse:
        name, job_id = self.queue.name, unquote_job_id(quoted_id)
        title = gettext("Job %(id)s") % {"id": markup.truncate_middle(job_id)}
        context: dict[str, Any] = {"title": title, "job_label": title, "job_id": job_id}
        see_payloads = context["see_payloads"] = has_perm(request, SEE_PAYLOADS)
        job: Any = None
        now = None
        try:
            if unsent.find(self.queue, check_lookup_id(job_id, "job_id")):
                return self.render("job.html", context | {"reasons": [job_reasons.unsent()]})
            if (job := self.queue.job(job_id)) is None:
                self.queue.archive()  # On Redis, it may have only just finished.
        except OUTAGE_ERRORS as error:
            context["error"] = str(error)
        except ValidationError as error:
            raise Http404(str(error)) from error
        store = Store(self.queue.config.database)
        try:
            now = from_microseconds(store.now())
            for model in (FailedJob, CompletedJob):
                job = job or store.with_retries(partial(find_job, model, job_key(name, job_id)))
            job = job or store.with_retries(partial(find_result, name, job_id))
            lineage = Lineage(name, store.alias, self.links, self._relative_url)
            context |= lineage.context(job_id, job, now)
        except OUTAGE_ERRORS as error:
            context.setdefault("error", str(error))
        if job is not None:
            context |= self._job_context(job, now, see_payloads=see_payloads)
        if isinstance(job, JobInfo) and "error" not in context:
            context |= self._explanation(job)
        # The list of recent errors links to jobs that have been removed since.
        is_known = job or "error" in context or context["attempts"]
        return self.render("job.html", context, 200 if is_known else 404)

    def _explanation(self, job: JobInfo) -> dict[str, Any]:
        try:
            snapshot = Snapshot(self.queue)
            explanation = explain_job(snapshot, job)
        except OUTAGE_ERRORS as error:
            return {"error": str(error)}
        force_url = self.links.url(QueueState, "force_stop", job.queue, quote_job_id(job.id))
        return {
            "has_delay": has_delay(explanation.reasons),
            "force_url": "stop_requested" in explanation.codes and force_url,
            "badge": markup.state_badge(badge_state(job, explanation)),
            "reasons": reason_rows(self, snapshot, job, explanation),
        }

    def _relative_url(self, model: HistoryModel, queue: str, job_id: str) -> str:
        if queue in declared_queues():
            return self.links.job(queue, job_id)
        return self.links.finished_job(model, queue, job_id)

    def _job_context(
        self, job: JobInfo | FinishedJob, now: datetime | None, *, see_payloads: bool
    ) -> dict[str, Any]:
        name, key = self.queue.name, job.partition_key
        context: dict[str, Any] = {}
        if see_payloads:
            arguments = arguments_for_people(job.task_name, job.payload)
            context["arguments"] = markup.truncate(arguments, MAX_TEXT_LENGTH)
            carried = context_for_people(job.task_name, job.payload)
            context["job_context"] = markup.truncate(carried, MAX_TEXT_LENGTH)
            context["result"] = markup.truncate(result_text(job), MAX_TEXT_LENGTH)
            context["steps"] = markup.truncate(steps_text(job), MAX_TEXT_LENGTH)
            context["reason"] = markup.truncate(getattr(job, "reason", ""), MAX_TEXT_LENGTH)
        is_held = isinstance(job, JobInfo) and bool(held_ids(self, [job]))
        if isinstance(job, JobInfo):
            state, fields = job.state.name.lower(), _unfinished_fields(job, now, is_held)
            context["list_url"] = self.links.jobs(name, state, key)
            context["worker"] = markup.name(job.worker_id)
            context["has_yielded"] = has_yielded(job)
        else:
            state = "failed" if isinstance(job, FailedJob) else "completed"
            fields = outcome_fields(job, now)
            if not isinstance(job, JobResult):  # A result can outlive its job's history row.
                context["history_url"] = self.links.finished_job(type(job), name, job.id)
        enqueued_at = job.enqueued_at if isinstance(job, JobInfo) else markup.aware(job.created_at)
        options, badge = load_options(job.payload), state
        if getattr(job, "error_class", "") == STOPPED:
            badge = "stopped"
        if progress := progress_cells(self, {job.id: enqueued_at}).get(job.id):
            fields.insert(0, (gettext("Progress"), progress))
        lock = lock_fields(self, job, see_payloads=see_payloads)
        return context | {
            "title": markup.escape_invisible(job.task_name),
            "state": state,
            "badge": markup.state_badge(badge),
            "stop_requested": badge != "stopped" and stop_badge(options, enqueued_at),
            "batch": self._batch(options.get(BATCH_OPTION)),
            "task": markup.long_name(job.task_name),
            "tenant": TenantNames([key]).html(key),
            "tenant_url": self.links.tenant(name, key),
            "parent": job.parent_id and markup.name(job.parent_id),
            "fields": [*lock, *fields, *option_fields(job)],
        }

    def _batch(self, batch_id: str | None) -> dict[str, str] | None:
        """Return a link to a job's batch, which may belong to another queue."""
        store = Store(self.queue.config.database)
        rows = Batch.objects.using(store.alias).filter(id=batch_id).values_list("queue", "name")
        with suppress(*OUTAGE_ERRORS):  # The page reports the outage.
            if batch_id and (row := store.with_retries(rows.first)):
                url = self.links.batch(row[0], batch_id) if row[0] in declared_queues() else ""
                return {"label": markup.name(row[1] or batch_id), "url": url}
        return None


def _unfinished_fields(job: JobInfo, now: datetime | None, is_held: bool) -> list[tuple[str, str]]:
    ready = gettext("Due at") if job.state is State.SCHEDULED else gettext("Ready at")
    fields = [(gettext("Enqueued at"), markup.absolute_time(job.enqueued_at, now))]
    if not (is_held or job.is_set_aside):
        fields.append((ready, markup.absolute_time(job.ready_at, now)))
    if job.state is State.LEASED:
        fields += [
            (gettext("Worker"), markup.name(job.worker_id)),
            (gettext("Started at"), markup.absolute_time(job.leased_at, now)),
            (gettext("Lease expires"), markup.absolute_time(job.lease_expires_at, now)),
        ]
    return fields
