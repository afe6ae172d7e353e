"""List the jobs that are waiting for a retry, and find all of them for "Run now"."""

from __future__ import annotations

from typing import Any, Final

from django.contrib import messages
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.markup import number
from vtrr_django.admin.outcomes import report_unchanged
from vtrr_django.admin.permissions import SEE_PAYLOADS, STEER, has_perm
from vtrr_django.admin.queues.job_list import BaseJobListView
from vtrr_django.admin.queues.locks import held_ids
from vtrr_django.admin.queues.run_now import confirm, show_progress
from vtrr_django.admin.queues.run_plan import PlannedJob, RunPlan
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.states import State
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.queues.explain import job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.reports.paused_jobs import paused_ids
from vtrr_django.queues.reports.retry_search import RetrySearch
from vtrr_django.queues.reports.task_terms import TaskTerm, read_task_term

MAX_PLANNED: Final = 10_000
"""The most retries that one action runs. Its token must fit in a request's body."""

MATCHES_PER_REQUEST: Final = 1000


class BaseRetryView(BaseJobListView):
    """A view of the retries that match the query string's task and tenant."""

    task = TaskTerm()

    def read_filters(self) -> list[str]:
        """Set ``key`` and ``task`` from the query string, and return any notes about them."""
        self.task = TaskTerm(self.request.GET.get("task", "").strip())
        notes = self.read_key()
        self.task = read_task_term(self.queue, self.task.text)
        return notes

    def url(self, page: str = "retries", **cursors: str) -> str:
        """Return a page's URL with the same filters."""
        query = {"task": self.task.full_text} if self.task.text else {}
        return self.links.retries(self.queue.name, self.key, page, **query, **cursors)


class RetryListView(BaseRetryView):
    """Show the retries of one search. A parameter that is named after a state is its cursor."""

    def get(self, request: HttpRequest) -> HttpResponse:
        try:
            context = self._search()
        except (*OUTAGE_ERRORS, ValidationError) as error:
            context = self.list_context("retries", []) | {"error": str(error)}
        all_url = self.links.retries(self.queue.name, None, task=self.task.text)
        context |= {"title": gettext("Retries"), "task": self.task.text, "all_url": all_url}
        return self.render("retries.html", context)

    def _search(self) -> dict[str, Any]:
        params, notes = self.request.GET, self.read_filters()
        cursors = {state: params[state] for state in ("scheduled", "leased") if params.get(state)}
        search = RetrySearch(self.queue, self.key, self.task)
        jobs, snapshot = search.find(cursors), search.snapshot
        if self.key and not (jobs or cursors):
            notes += self.unknown_tenant_notes(self.key, self.queue.engine.depth())
        held, self.paused = held_ids(self, jobs), paused_ids(self.queue, snapshot.depth, jobs)
        return self.list_context("retries", jobs) | {
            "notes": notes + _unrecognized_notes(search.unrecognized),
            "jobs": [self._row(snapshot, job, job.id in held) for job in jobs],
            "scanned": search.scanned,
            "scanned_text": number(search.scanned),
            "first_url": cursors and self.url(),
            "next_url": search.remaining and self.url(**search.remaining),
            "run_url": (jobs or cursors or search.remaining) and self.url("run_retries"),
        }

    def _row(self, snapshot: Snapshot, job: JobInfo, is_held: bool) -> dict[str, Any]:
        if is_held:
            due = markup.state_badge("locked")
        elif job.state is State.LEASED:  # Only its Celery message has the time.
            due = markup.EMPTY
        else:
            due = markup.relative_time(job.ready_at, snapshot.now)
        cells = {gettext("Due"): due, gettext("Retries used"): number(job.delivery_count)}
        return self.row(job, cells) | {"error": self._error(snapshot, job)}

    def _error(self, snapshot: Snapshot, job: JobInfo) -> str:
        reason = job_reasons.retry(snapshot, job)
        if reason is None or not (reason.error_class or reason.error):
            return gettext("Not recorded")
        text = reason.error if has_perm(self.request, SEE_PAYLOADS) else ""
        return markup.error(reason.error_class, text)


class RunRetriesView(BaseRetryView):
    """Search for all matching retries, in several requests if needed, and ask for confirmation."""

    permissions = (STEER,)

    def get(self, request: HttpRequest) -> HttpResponse:
        try:
            self.read_filters()
            token = request.POST.get("plan")
            plan = RunPlan.from_token(self.queue.name, token) if token else RunPlan()
            self._extend(plan)
        except (*OUTAGE_ERRORS, ValidationError) as error:
            report_unchanged(request, error)
            return HttpResponseRedirect(self.url())
        counts = {"scanned": number(plan.scanned), "found": number(len(plan.jobs))}
        if plan.cursors and len(plan.jobs) < MAX_PLANNED:
            text = gettext("Searching for retries. Jobs read: %(scanned)s. Matches: %(found)s.")
            return show_progress(self, plan, text % counts, self.url())
        notes = _unrecognized_notes(plan.unrecognized)
        if not plan.jobs:
            messages.info(request, notes[0] if notes else gettext("No matching retries."))
            return HttpResponseRedirect(self.url())
        if plan.cursors:
            text = gettext("Only the first %(found)s matches are included. There may be more.")
            notes.append(text % counts)
        context = {"back_url": self.url(), "notes": notes, "filters": self._describe_filters()}
        return confirm(self, plan, context)

    post = get

    def _extend(self, plan: RunPlan) -> None:
        max_matches = min(MATCHES_PER_REQUEST, MAX_PLANNED - len(plan.jobs))
        search = RetrySearch(self.queue, self.key, self.task, max_matches)
        plan.jobs |= {job.id: PlannedJob.of(job) for job in search.find(plan.cursors)}
        # The text may have become a task's name since an earlier request of this search.
        plan.jobs = {key: job for key, job in plan.jobs.items() if self.task.match(job.task_name)}
        plan.cursors = search.remaining
        plan.scanned += search.scanned
        plan.unrecognized += search.unrecognized

    def _describe_filters(self) -> str:
        filters = []
        if self.task.names:
            filters.append(gettext("Task: %s.") % markup.plain_name(self.task.full_text))
        elif self.task.text:
            filters.append(gettext("Task name contains “%s”.") % markup.plain_name(self.task.text))
        if self.key is not None:
            self.names.load([self.key])
            filters.append(gettext("Tenant: %s.") % self.names.text(self.key))
        return " ".join(filters)


def _unrecognized_notes(n: int) -> list[str]:
    text = ngettext(
        "%s running job seems to be waiting for a Celery retry, but its failure was not recorded. "
        "It is not included, and will run when it is due.",
        "%s running jobs seem to be waiting for Celery retries, but their failures were not "
        "recorded. They are not included, and will run when they are due.",
        n,
    )
    return [text % number(n)] if n else []
