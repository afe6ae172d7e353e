"""The pages that confirm an action on many jobs. Their forms are sent to the action's view.

A form names the jobs that it covers, because counts can stay equal while jobs come and go.
"""

from __future__ import annotations

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.html import format_html
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.bulk.actions import cancelled_notice
from vtrr_django.admin.links import unquote_job_id
from vtrr_django.admin.permissions import PURGE, REQUEUE, STEER
from vtrr_django.admin.queues.actions import count_failed, missed_message
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.changes import ButtonView
from vtrr_django.admin.selected_jobs import describe_jobs
from vtrr_django.db.store import Store
from vtrr_django.domain.job.status import JobStatus, unfinished_status
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.models import QueueState
from vtrr_django.queues.batches.cancelled_jobs import is_cancelled
from vtrr_django.queues.by_task.names import find_task
from vtrr_django.queues.inspect import checked_ids
from vtrr_django.queues.requeue import failed_jobs, newest_failure
from vtrr_django.tasks.discovery import load_tasks


class RequeueAllView(QueueView):
    """Confirm "Requeue all failed"."""

    permissions = (REQUEUE,)

    def get(self, request: HttpRequest) -> HttpResponse:
        name = self.queue.name
        context = {
            "title": gettext("Requeue all failed jobs"),
            "action": self.links.url(QueueState, "do", name, "requeue"),
            "back_url": self.links.queue(name),
        }
        try:
            rows, store = failed_jobs(self.queue), Store(self.queue.config.database)
            last_seq = newest_failure(store)
            counted = rows.filter(seq__lte=last_seq)
            cancelled = store.with_retries(counted.filter(is_cancelled()).count)
            count = count_failed(counted)
        except OUTAGE_ERRORS as error:
            return self.render("confirm.html", context | {"error": str(error)})
        notice = f" {cancelled_notice(cancelled)}" if cancelled else ""
        if not count:
            context["text"] = gettext("There are no failed jobs to requeue.") + notice
            return self.render("confirm.html", context)
        text = gettext(
            "Every tenant's failed jobs will run again. Side effects, such as emails or payments, "
            "may be repeated."
        )
        text += notice
        button = ngettext("Requeue %s job", "Requeue %s jobs", count) % markup.capped_count(count)
        fields = {"last_seq": str(last_seq)}
        return self.render(
            "confirm.html", context | {"text": text, "button": button, "fields": fields}
        )


class CancelView(ButtonView):
    """Confirm "Cancel selected jobs"."""

    permissions = (PURGE,)

    def post(self, request: HttpRequest) -> HttpResponse:
        try:
            ids = checked_ids(request.POST.getlist("id"))
            jobs = self._waiting_jobs(ids)
        except (*OUTAGE_ERRORS, ValidationError) as error:
            self.report_error(error)
            return self.redirect_back()
        if not ids:
            self.notify(gettext("Select the jobs to cancel first."), messages.WARNING)
            return self.redirect_back()
        notes = [missed_message(len(ids) - len(jobs))] if len(jobs) < len(ids) else []
        text = ngettext(
            "This job will be deleted. It cannot be undone.",
            "These jobs will be deleted. It cannot be undone.",
            len(jobs),
        )
        button = ngettext("Cancel %s job", "Cancel %s jobs", len(jobs)) % markup.number(len(jobs))
        context = {
            "title": gettext("Cancel jobs"),
            "notes": notes,
            "text": jobs and text,
            "jobs": describe_jobs(request, jobs),
            "button": jobs and button,
            "action": self.links.url(QueueState, "do", self.queue.name, "cancel"),
            "back_url": self.back_url,
        }
        return self.render("confirm.html", context)

    def _waiting_jobs(self, ids: list[str]) -> list[JobStatus]:
        """Read the jobs at once. Only ``find()`` knows those that are unsent or were merged."""
        live = self.queue.engine.jobs_by_id(ids)
        jobs = (
            unfinished_status(live[key]) if key in live else self.queue.find(key) for key in ids
        )
        return [job for job in jobs if job and job.status == "waiting"]


class RunScheduleView(QueueView):
    """Confirm "Run now" for a schedule that has ``tenants``."""

    permissions = (STEER,)

    def get(self, request: HttpRequest) -> HttpResponse:
        load_tasks(strict=False)
        if (schedule := self.queue.schedules.get(request.GET.get("schedule", ""))) is None:
            raise Http404(gettext("Unknown schedule or action."))
        text = gettext("This enqueues %(task)s for every tenant, in addition to its regular runs.")
        context = {
            "title": gettext("Run schedule %(name)s now") % {"name": schedule.name},
            "text": text % {"task": schedule.task_name},
            "button": gettext("Run for every tenant"),
            "action": self.links.url(QueueState, "schedule", self.queue.name),
            "fields": {"schedule": schedule.name, "action": "run_now"},
            "back_url": self.links.queue(self.queue.name),
        }
        return self.render("confirm.html", context)


class PauseTaskView(QueueView):
    """Confirm the pause of a task whose name was typed, possibly without its module."""

    permissions = (STEER,)

    def get(self, request: HttpRequest) -> HttpResponse:
        context: dict[str, object] = {
            "title": gettext("Pause a task"),
            "back_url": self.links.url(QueueState, "tasks", self.queue.name),
        }
        try:
            name = find_task(self.queue, request.GET.get("task", ""))
        except (*OUTAGE_ERRORS, ValidationError) as error:
            return self.render(
                "confirm.html", context | {"error": getattr(error, "problem", error)}
            )
        text = gettext("No jobs of {task} will start for any tenant until you resume it.")
        context |= {
            "text": format_html(text, task=markup.long_name(name)),
            "button": gettext("Pause task"),
            "action": self.links.url(QueueState, "do", self.queue.name, "pause_task"),
            "fields": {"task": name},
        }
        return self.render("confirm.html", context)


class ForceStopView(QueueView):
    """Confirm "Force stop", which also affects the other jobs of the process."""

    permissions = (PURGE,)

    def get(self, request: HttpRequest, quoted_id: str) -> HttpResponse:
        name, job_id = self.queue.name, unquote_job_id(quoted_id)
        context = {
            "title": gettext("Force job %(id)s to stop") % {"id": markup.plain_name(job_id)},
            "text": gettext(
                "The job's process will be ended, and the job will fail without a retry. Other "
                "jobs in that process first get up to a minute to finish, and otherwise start "
                "again. Until then, this job may keep running too."
            ),
            "button": gettext("Force stop"),
            "action": self.links.url(QueueState, "do", name, "force_stop"),
            "fields": {"id": job_id},
            "back_url": self.links.job(name, job_id),
        }
        return self.render("confirm.html", context)
