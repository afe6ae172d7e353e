"""The page that finds jobs by their state, their task and an argument, error or ID."""

from __future__ import annotations

from typing import Any

from django.http import HttpRequest, HttpResponse
from django.utils.html import format_html
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.arguments import task_cell
from vtrr_django.admin.permissions import PURGE, SEE_PAYLOADS, STEER, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.search import MESSAGE_VAR
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.admin.tenant_search import find_named_tenant
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.inspect import checked_key
from vtrr_django.queues.reports.job_search import LIVE_STATES, STATES, JobSearch
from vtrr_django.queues.reports.paused_jobs import is_waiting, paused_ids
from vtrr_django.queues.reports.retry_errors import RetryError
from vtrr_django.queues.reports.search_terms import SearchTerms
from vtrr_django.queues.reports.task_terms import TaskTerm, read_task_term
from vtrr_django.queues.reports.tenant_lookup import is_known


class JobSearchView(QueueView):
    """Search one tenant's jobs, or all. A parameter that is named after a state is its cursor."""

    def get(self, request: HttpRequest) -> HttpResponse:
        params, self.see_payloads = request.GET, has_perm(request, SEE_PAYLOADS)
        typed = {name: params.get(name, "") for name in ("partition", "task", "q", "state")}
        key = typed["partition"] or ("" if "none" in params else None)
        terms = SearchTerms(TaskTerm(), typed["q"], see_payloads=self.see_payloads)
        search, error, paused = JobSearch(self.queue, key, terms), "", set[str]()
        allowed, notes = self._states(), list[str]()
        states = [state for state in allowed if typed["state"] in ("", state)]
        cursors = {state: params[state] or None for state in states if state in params}
        has_searched = key is not None or any(typed.values())
        try:
            search.key = key = checked_key(self.filtered_key())
            terms.task = read_task_term(self.queue, typed["task"])
            if typed["state"] not in ("", *STATES):
                error = gettext("Unknown job state: %(state)s")
                error %= {"state": markup.plain_name(typed["state"])}
            elif has_searched and states:
                if not cursors:
                    search.look_up(typed["state"])
                try:
                    search.scan(cursors or dict.fromkeys(states))
                finally:  # The waiting jobs that were found are listed without the history.
                    if waiting := list(filter(is_waiting, search.jobs)):
                        paused = paused_ids(self.queue, self.queue.engine.status(), waiting)
            if key and not (search.scanned or cursors):
                notes += self.unknown_tenant_notes(key, self.queue.engine.depth())
            if key is None and typed["q"].strip() and not search.jobs:
                notes += self._tenant_notes(typed["q"].strip())
        except (*OUTAGE_ERRORS, ValidationError) as raised:
            error = str(raised)
        jobs, kept = search.jobs, self.queue.config.completed_retention
        spared = self.queue.config.spared_completed
        self.names.load([key, *(job.partition_key for job in jobs)])
        query = {
            "task": terms.task.full_text,
            "q": typed["q"],
            "state": typed["state"],
            **search.remaining,
        }
        rows = [self._row(job, search.errors.get(job.id), job.id in paused) for job in jobs]
        context = {
            "title": gettext("Find jobs"),
            "key": key,
            "typed": typed,
            "states": [(state, markup.state_label(state)) for state in allowed],
            "key_name": None if key is None else self.names.html(key),
            "key_url": None if key is None else self.links.tenant(self.queue.name, key),
            "error": error,
            "notes": notes + self._notes(search, allowed),
            "has_searched": has_searched,
            "jobs": rows,
            "may_cancel": has_perm(request, PURGE) and any(row["is_waiting"] for row in rows),
            "may_run": has_perm(request, STEER) and any(row["may_have_delay"] for row in rows),
            "failed_url": self._failed_url(search, typed["q"]),
            "scanned": search.scanned,
            "scanned_text": markup.number(search.scanned),
            "more_url": search.remaining and self.links.search(self.queue.name, key, **query),
            "retention": "" if kept is None else markup.number(kept),
            "per_tenant": markup.number(spared) if spared else "",
        }
        return self.render("search.html", context)

    def _tenant_notes(self, text: str) -> list[str]:
        """Link to a tenant's jobs if it was entered where an argument or an ID is expected."""
        key = text if is_known(self.queue, text) else find_named_tenant([self.queue], text)
        if key is None:
            return []
        note = gettext('{tenant} is a tenant. <a href="{url}">Find its jobs</a>')
        url = self.links.search(self.queue.name, key)
        return [format_html(note, tenant=TenantNames([key]).html(key), url=url)]

    def _failed_url(self, search: JobSearch, message: str) -> str:
        """Return the list of failed jobs with this message, from which they can be requeued."""
        finished = (job for job in search.jobs if isinstance(job, JobStatus))
        tasks = {job.task_name for job in finished if search.terms.match_error(job)}
        if not tasks:
            return ""
        query = {"queue": self.queue.name, MESSAGE_VAR: message}
        if search.key is not None:
            query["partition"] = search.key
        if task := search.terms.task.full_text:  # The list's filter takes a whole name.
            query |= {"task": tasks.pop()} if len(tasks) == 1 else {"q": task}
        return self.links.url(FailedJob, "changelist", **query)

    def _states(self) -> list[str]:
        tables = {"failed": FailedJob, "completed": CompletedJob}
        return [*LIVE_STATES, *(one for one in tables if self.links.url(tables[one], "changelist"))]

    def _notes(self, search: JobSearch, states: list[str]) -> list[str]:
        notes = []
        if not self.see_payloads:
            notes.append(gettext("You don't have permission to see or search arguments."))
        if missing := [markup.state_label(state) for state in STATES if state not in states]:
            text = gettext("You don't have permission to search jobs in these states: %s.")
            notes.append(text % ", ".join(missing))
        if hidden := search.terms.hidden:
            text = ngettext(
                "The arguments of %s job were not searched, because REDACT failed for it.",
                "The arguments of %s jobs were not searched, because REDACT failed for them.",
                hidden,
            )
            notes.append(text % markup.number(hidden))
        return notes

    def _row(
        self, job: JobInfo | JobStatus, retry: RetryError | None, is_paused: bool
    ) -> dict[str, Any]:
        if isinstance(job, JobInfo):
            state = "paused" if job.is_set_aside else job.state.name.lower()
            finished_at, error = None, markup.error(*retry) if retry else ""
        else:
            state = "stopped" if job.stopped else job.status
            finished_at, reason = job.finished_at, job.reason if self.see_payloads else ""
            error = markup.error(job.error_class, reason) if job.error_class or reason else ""
        if is_paused and state in ("ready", "waiting"):
            state = "paused"
        return {
            "id": job.id,
            # A job that was only found by its ID is "waiting", whether it is ready or scheduled.
            "is_waiting": state in ("ready", "scheduled", "paused", "waiting"),
            "may_have_delay": state in ("scheduled", "waiting"),
            "name": markup.name(job.id),
            "url": self.links.job(self.queue.name, job.id),
            "task": task_cell(job.task_name, job.payload if self.see_payloads else None),
            "tenant": self.names.html(job.partition_key),
            "tenant_url": self.links.tenant(self.queue.name, job.partition_key),
            "state": markup.state_badge(state),
            "paused": is_paused and state == "scheduled" and markup.state_badge("paused"),
            "error": error,
            "enqueued_at": markup.absolute_time(job.enqueued_at),
            "finished_at": markup.absolute_time(finished_at),
        }
