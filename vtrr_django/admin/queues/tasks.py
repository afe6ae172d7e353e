"""The page of a queue's tasks, with their statistics, their buttons and their failed jobs."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Any, Final

from django.db.models.functions import Left
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.history_queries import all_rows
from vtrr_django.admin.markup import REASON_LENGTH, duration, number, percent
from vtrr_django.admin.permissions import PURGE, SEE_PAYLOADS, STEER, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.domain.job.task_pauses import NO_PAUSES, TaskPauses
from vtrr_django.exceptions import OUTAGE_ERRORS
from vtrr_django.models import FailedJob, QueueState
from vtrr_django.queues.by_task.names import is_paused
from vtrr_django.queues.stats.counts import OTHER_TASKS, TaskCounts

MAX_GROUPED: Final = 20_000
"""The number of newest failed jobs that are grouped. No index has their tasks and errors."""

MAX_GROUPS: Final = 100
DEFAULT_ORDER: Final = "-seconds"
SORT_KEYS: Final[Mapping[str, Callable[[TaskCounts], float]]] = {
    "key": lambda task: 0,
    "attempts": lambda task: task.attempts,
    "failed": lambda task: _failure_rate(task) or 0.0,
    "retried": lambda task: task.retried / task.attempts,
    "mean": lambda task: _mean(task) or 0.0,
    "p50": lambda task: task.runs.quantile(0.5) or 0.0,
    "p95": lambda task: task.runs.quantile(0.95) or 0.0,
    "seconds": lambda task: task.runs.total,
}


class TaskListView(QueueView):
    """Show the last hour of each task, and the failed jobs by task and error class."""

    pauses: TaskPauses = NO_PAUSES

    def get(self, request: HttpRequest) -> HttpResponse:
        order = request.GET.get("o", "")
        order = order if order.removeprefix("-") in SORT_KEYS else DEFAULT_ORDER
        context: dict[str, Any] = {
            "title": gettext("Tasks and errors"),
            "table": {"order": order, "anchor": "tasks"},
            "failed_url": self.links.url(FailedJob, "changelist", queue=self.queue.name),
            "paused_badge": markup.state_badge("paused"),
        }
        try:
            self.pauses = self.queue.engine.task_pauses()
            context["paused"] = [self._task(name) for name in self.pauses.names]
            context["has_buttons"] = has_perm(request, STEER) or has_perm(request, PURGE)
        except OUTAGE_ERRORS as error:
            context["error"] = str(error)
        try:
            context["tasks"] = self._task_rows(self.queue.figures.tasks(), order)
            context["retries"] = self._retries()
            if context["failed_url"]:
                context |= self._failures()
        except OUTAGE_ERRORS as error:
            context["history_error"] = str(error)
        return self.render("tasks.html", context)

    def _task_rows(self, tasks: Mapping[str, TaskCounts], order: str) -> list[dict[str, Any]]:
        get_value, reverse = SORT_KEYS[order.removeprefix("-")], order.startswith("-")
        names = sorted(tasks, key=lambda name: (get_value(tasks[name]), name), reverse=reverse)
        return [self._task(name) | {"cells": _cells(tasks[name])} for name in names]

    def _task(self, name: str) -> dict[str, Any]:
        """Return a task's name, and the context of its buttons."""
        if name == OTHER_TASKS:
            return {"name": gettext("Other tasks")}
        return {
            "key": name,
            "name": markup.long_name(name),
            "label": markup.plain_name(name),
            "is_paused": is_paused(self.queue, self.pauses, name),
            "purge_url": self.links.url(QueueState, "purge_task", self.queue.name, task=name),
        }

    def _retries(self) -> list[dict[str, Any]]:
        """Return the latest retry of each recent error class. Attempts don't record their task."""
        latest: dict[str, Any] = {}
        for attempt in self.queue.figures.recent_attempts():
            latest.setdefault(attempt.error_class, attempt)
        show_reason = has_perm(self.request, SEE_PAYLOADS)
        return [
            {
                "error": markup.error(error, attempt.reason if show_reason else "", is_latest=True),
                "at": markup.absolute_time(attempt.at),
                "url": self.links.job(self.queue.name, attempt.job_id),
            }
            for error, attempt in islice(latest.items(), MAX_GROUPS)
        ]

    def _failures(self) -> dict[str, Any]:
        store = self.queue.figures.store
        table = all_rows(FailedJob, store.alias)
        rows = (
            table.filter(queue=self.queue.name).exclude(error_class=STOPPED).order_by("-failed_at")
        )
        rows = rows.values_list("task_name", "error_class", "partition_key", "seq")
        found = store.with_retries(lambda: list(rows[: MAX_GROUPED + 1]))
        tenants: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)
        newest: dict[tuple[str, str], int] = {}
        for task, error, key, seq in found[:MAX_GROUPED]:
            tenants[task, error][key] += 1
            newest.setdefault((task, error), seq)
        groups = sorted(tenants, key=lambda group: -tenants[group].total())[:MAX_GROUPS]
        jobs = table.only("queue", "id", "task_name", "error_class", "failed_at")
        jobs = jobs.annotate(reason_start=Left("reason", REASON_LENGTH + 1))
        examples = store.with_retries(lambda: jobs.in_bulk([newest[group] for group in groups]))
        self.names.load(tenants[group].most_common(1)[0][0] for group in groups)
        return {
            "groups": [
                self._group_row(*group, tenants[group], examples.get(newest[group]))
                for group in groups
            ],
            "max_grouped": number(MAX_GROUPED) if len(found) > MAX_GROUPED else "",
            "max_groups": number(MAX_GROUPS) if len(tenants) > MAX_GROUPS else "",
        }

    def _group_row(self, task: str, error: str, tenants: Counter[str], job: Any) -> dict[str, Any]:
        """Describe a group. ``job`` is its newest job, or None if that has just been removed."""
        [(key, _)], others = tenants.most_common(1), len(tenants) - 1
        show_reason = job and has_perm(self.request, SEE_PAYLOADS)
        return {
            "task": markup.long_name(task),
            "error": markup.error(error, job.reason_start if show_reason else "", is_latest=True),
            "label": f"{markup.plain_name(task)}, {markup.plain_name(error)}",
            "count": number(tenants.total()),
            "url": self.links.url(
                FailedJob, "changelist", queue=self.queue.name, task=task, error_class=error
            ),
            "tenant": self.names.html(key),
            "tenant_url": self.links.tenant(self.queue.name, key),
            "others": others and ngettext("and %s more", "and %s more", others) % number(others),
            "failed_at": markup.absolute_time(job and job.failed_at),
            "job_url": job and self.links.finished_job(FailedJob, job.queue, job.id),
        }


def _cells(task: TaskCounts) -> list[str]:
    return [
        number(task.attempts),
        f"{percent(_failure_rate(task))} ({number(task.failed)})",
        f"{percent(task.retried / task.attempts)} ({number(task.retried)})",
        duration(_mean(task)),
        *(duration(task.runs.quantile(quantile)) for quantile in (0.5, 0.95)),
        duration(task.runs.total),
    ]


def _failure_rate(task: TaskCounts) -> float | None:
    finished = task.completed + task.failed
    return task.failed / finished if finished else None


def _mean(task: TaskCounts) -> float | None:
    return task.runs.total / task.runs.count if task.runs else None
