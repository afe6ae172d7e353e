"""Confirm "Run now", and end the jobs' delays in chunks."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from itertools import islice
from typing import Any

from django.contrib import messages
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.bulk import chunks
from vtrr_django.admin.markup import number
from vtrr_django.admin.permissions import STEER
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.changes import ButtonView
from vtrr_django.admin.queues.run_plan import PlannedJob, RunPlan
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.states import State
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.queues.by_task.names import is_paused
from vtrr_django.queues.explain import job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.inspect import checked_ids
from vtrr_django.queues.reports.paused_jobs import paused_ids
from vtrr_django.queues.run_now import has_delay, run_all_now


class RunNowView(ButtonView):
    """Run a confirmed plan, or selected jobs. Those need confirmation unless all are retries."""

    permissions = (STEER,)

    def post(self, request: HttpRequest) -> HttpResponse:
        try:
            if "plan" in request.POST:
                return self._run_chunk(RunPlan.from_token(self.queue.name, request.POST["plan"]))
            if "id" in request.POST:
                plan = self._plan_selected()
                if all(job.is_retry for job in plan.jobs.values()):
                    return self._run_chunk(plan)
                return confirm(self, plan, {"back_url": self.back_url})
            self.notify(gettext("Select the jobs to run first."), messages.WARNING)
        except (*OUTAGE_ERRORS, ValidationError) as error:
            self.report_error(error)
        return self.redirect_back()

    def _plan_selected(self) -> RunPlan:
        plan, snapshot = RunPlan(), Snapshot(self.queue)
        ids = checked_ids(self.request.POST.getlist("id"))
        for job in map(self.queue.engine.jobs_by_id(ids).get, ids):
            if job is not None and _has_delay(snapshot, job):
                plan.jobs[job.id] = PlannedJob.of(job)
            else:
                plan.skipped += 1
        return plan

    def _run_chunk(self, plan: RunPlan) -> HttpResponse:
        ids = list(islice(plan.jobs, chunks.CHUNK_SIZE))
        self.earlier_result = _ended(plan.done) if plan.done else ""
        depth, found = self.queue.engine.status(), dict[str, JobInfo]()

        def should_run(job: JobInfo) -> bool:
            found[job.id] = job
            return plan.is_unchanged(job)

        tried = gettext("Tried to end the delays of jobs.")
        result = self.attempt(tried, lambda: run_all_now(self.queue, ids, should_run), ids)
        n = result if isinstance(result, int) else len(result)
        if n:
            self.log(_ended(n), result)
        plan.done += n
        self.earlier_result = _ended(plan.done) if plan.done else ""
        if isinstance(result, int):
            self.report(_ended(plan.done))
            return self.redirect_back()
        plan.skipped += len(ids) - n
        plan.paused += len(paused_ids(self.queue, depth, (found[job_id] for job_id in result)))
        for job_id in ids:
            del plan.jobs[job_id]
        if plan.jobs:
            remaining = len(plan.jobs)
            text = ngettext("%s job remains.", "%s jobs remain.", remaining) % number(remaining)
            return show_progress(self, plan, f"{_ended(plan.done)} {text}", self.back_url)
        self._report_result(plan)
        return self.redirect_back()

    def _report_result(self, plan: RunPlan) -> None:
        skipped = ngettext(
            "Skipped %s job that is waiting for its lock, or whose delay had already ended.",
            "Skipped %s jobs that are waiting for their locks, or whose delays had already ended.",
            plan.skipped,
        ) % number(plan.skipped)
        paused = ngettext(
            "%s job will not start until its task, tenant or queue is resumed.",
            "%s jobs will not start until their task, tenant or queue is resumed.",
            plan.paused,
        ) % number(plan.paused)
        if plan.done:
            counted = [text for text, n in ((paused, plan.paused), (skipped, plan.skipped)) if n]
            level = messages.WARNING if plan.paused else messages.SUCCESS
            self.notify(" ".join([_ended(plan.done), *counted]), level)
        else:
            self.notify(skipped)
        if plan.cursors:
            text = gettext("More retries may match. Run all matching retries again for the rest.")
            self.notify(text, messages.WARNING)


def _has_delay(snapshot: Snapshot, job: JobInfo) -> bool:
    reasons = job_reasons.lease if job.state is State.LEASED else job_reasons.obstacles
    return has_delay(reasons(snapshot, job))


def _ended(n: int) -> str:
    return ngettext("Ended the delay of %s job.", "Ended the delays of %s jobs.", n) % number(n)


def show_progress(view: QueueView, plan: RunPlan, text: str, back_url: str) -> HttpResponse:
    """Return a page that posts the plan to the same view again."""
    context = {
        "title": gettext("Run jobs now"),
        "text": text,
        "fields": {"plan": plan.to_token(view.queue.name)},
        "back_url": back_url,
    }
    return view.render("continue.html", context)


def confirm(view: QueueView, plan: RunPlan, context: dict[str, Any]) -> HttpResponse:
    """Show a plan's jobs by task. The first button leaves out those that are not retries."""
    retries = {job_id: job for job_id, job in plan.jobs.items() if job.is_retry}
    others = {job_id: job for job_id, job in plan.jobs.items() if not job.is_retry}
    name, groups, buttons = view.queue.name, [], list[dict[str, Any]]()
    if n := len(retries):
        text = ngettext("%s job is waiting for a retry:", "%s jobs are waiting for a retry:", n)
        groups.append((text % number(n), _count_by_task(view, retries)))
        label = ngettext("Run %s retry now", "Run %s retries now", n) % number(n)
        buttons.append({"label": label, "plan": replace(plan, jobs=retries).to_token(name)})
    if n := len(others):
        text = ngettext(
            "%s job was delayed on purpose or for an unknown reason, and would run early:",
            "%s jobs were delayed on purpose or for an unknown reason, and would run early:",
            n,
        )
        groups.append((text % number(n), _count_by_task(view, others)))
        total = len(plan.jobs)
        label = ngettext("Run %s job now", "Run all %s jobs now", total) % number(total)
        buttons.append({"label": label, "plan": plan.to_token(name), "is_early": True})
    context |= {"title": gettext("Run jobs now"), "groups": groups, "buttons": buttons}
    return view.render("run_now.html", context)


def _count_by_task(view: QueueView, jobs: dict[str, PlannedJob]) -> list[tuple[str, str, bool]]:
    """Return each task's name and count, and whether it was paused when the jobs were read."""
    queue, pauses = view.queue, view.queue.engine.last_pauses
    counts = Counter(job.task_name for job in jobs.values())
    return [
        (markup.long_name(task), number(n), is_paused(queue, pauses, task))
        for task, n in counts.most_common()
    ]
