"""Tell the dashboard which tasks a queue has, and which ones its workers lack.

Enqueuing accepts any name, because a task may only exist in a remote worker.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from vtrr_django.api.endpoint import ApiCall, route
from vtrr_django.api.request_schemas import TasksQuery
from vtrr_django.api.response_schemas import Tasks
from vtrr_django.conf import get_settings
from vtrr_django.domain import integrations
from vtrr_django.domain.job.postponement import postponement_of
from vtrr_django.health.probe import Probe
from vtrr_django.health.views import VIEW_QUEUES
from vtrr_django.health.workers import is_recent
from vtrr_django.queues.by_task.names import closest_names
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.stats.counts import OTHER_TASKS
from vtrr_django.tasks.discovery import load_tasks

MAX_NAMED: Final = 3


@route("GET", "/{queue}/tasks", permission=VIEW_QUEUES, query=TasksQuery, response=Tasks)
def tasks(call: ApiCall) -> dict[str, Any]:
    """List the tasks that are registered on this server or have run in a queue.

    A remote worker may have others, so you can also enqueue those.
    """
    names = _registered_names(call.queue) | _names_that_have_run(call.queue)
    given = call.data.get("task")
    return {"tasks": sorted(names) if given is None else closest_names(given, names)}


def _registered_names(queue: Queue) -> set[str]:
    """Return the names and aliases of the queue's tasks on this server."""
    load_tasks(strict=False)  # The server may have imported only some of them.
    return {name for task in queue.runnables.values() for name in (task.name, *task.aliases)}


def _names_that_have_run(queue: Queue) -> set[str]:
    """Waiting jobs don't count, or the first mistyped job would make its name valid."""
    names = queue.figures.tasks(None).keys() - {OTHER_TASKS}
    if get_settings().django_tasks:  # Workers can only run the jobs that their backend enqueues.
        names -= integrations.django_tasks().declared_names(queue.name)
    return names


def unknown_task_note(probe: Probe) -> str:
    """Explain that workers are postponing jobs whose task they lack. Otherwise, return ""."""
    stats, activity = probe.stats, probe.activity
    if not (stats and activity and is_recent(activity.unknown_task_at, activity.now)):
        return ""
    if not (stats.ready or stats.scheduled or stats.leased):
        return ""
    names = probe.query_store(partial(_postponed_names, probe.queue), "listing jobs")
    if not names:
        return "Workers are postponing jobs whose task they lack or refuse. See the worker log."
    listed = ", ".join(map(repr, names[:MAX_NAMED])) + (" and others" if names[MAX_NAMED:] else "")
    return f"Jobs are waiting because their task is not registered in the workers: {listed}."


def _postponed_names(queue: Queue) -> list[str]:
    """Search the first page of each state. These jobs are always due within seconds."""
    jobs = [job for state in ("scheduled", "ready") for job in queue.jobs(state).jobs]
    return sorted({job.task_name for job in jobs if postponement_of(job).code == "unknown_task"})
