"""The list of all queues, and the summary that it shares with each queue's page."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.links import Links
from vtrr_django.admin.markup import capped_count, duration, number, state_label
from vtrr_django.admin.queues import charts
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.health.probe import Probe, overviews
from vtrr_django.health.status import queue_notes, queue_state
from vtrr_django.health.stores import unsent_warning
from vtrr_django.models import CompletedJob, FailedJob, QueueState
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.reports import orphans
from vtrr_django.queues.reports.losses import loss_warnings


class Stat(NamedTuple):
    """A labelled number with an optional link."""

    label: str
    value: str
    url: str = ""
    hint: str = ""


def queue_list_context(links: Links) -> dict[str, Any]:
    """Return the template context."""
    try:
        results = overviews(list(declared_queues().values()))
        available = [item.queue for item in results if not (item.error or item.history_error)]
        warnings = loss_warnings(available) + orphans.warnings(orphans.find(available))
        warnings += filter(None, map(unsent_warning, results))
    except ConfigurationError as error:
        return {"title": gettext("Queues"), "error": str(error)}
    rows = []
    for index, probe in enumerate(results):
        row = summarize(probe, links) | {"plot": ""}
        if activity := probe.activity:
            row["plot"] = charts.throughput_sparkline(f"throughput-{index}", activity.minutes)
        rows.append(row)
    return {"title": gettext("Queues"), "warnings": warnings, "rows": rows}


def summarize(probe: Probe, links: Links) -> dict[str, Any]:
    """Return a queue's state and counts."""
    name, stats, activity = probe.queue.name, probe.stats, probe.activity
    history = partial(links.url, page="changelist", queue=name)
    # The number of completed jobs in the history is usually just the retention limit.
    completed = number(sum(minute.completed for minute in activity.minutes) if activity else None)
    failed = capped_count(activity.failed if activity else None)
    facts = [
        *job_counts(links, name, stats),
        Stat(state_label("failed"), failed, history(FailedJob)),
        Stat(gettext("Completed in the last hour"), completed, history(CompletedJob)),
    ]
    oldest = stats.oldest_wait_seconds if stats and stats.oldest_ready_at else None
    return {
        "queue": probe.queue,
        "stats": stats,
        "state": markup.state_badge(queue_state(probe)),
        "notes": [
            *paused_task_notes(links, name, stats),
            *(throttle_notes(stats, stats.now) if stats else []),
            *_rate_notes(probe.limits),
            *queue_notes(probe),
        ],
        "throttled": bool(stats and stats.is_throttled),
        "error": probe.error,
        "history_error": probe.history_error,
        "facts": [*facts, Stat(gettext("Oldest ready job"), duration(oldest))],
        "worker_count": number(probe.worker_count),
        "failed": activity and activity.failed and capped_count(activity.failed),
        "waiting": stats and number(stats.ready + stats.scheduled),
    }


def paused_task_notes(links: Links, queue: str, stats: QueueStats | None) -> list[str]:
    """Return a list of the paused tasks, if there are any."""
    if not (names := stats and stats.task_pauses.names):
        return []
    url = links.url(QueueState, "tasks", queue)
    rows = [(url, markup.long_name(name)) for name in names]
    tasks = format_html_join(", ", '<a href="{}">{}</a>', rows)
    text = ngettext("Paused task: {tasks}.", "Paused tasks: {tasks}.", len(names))
    return [format_html(text, tasks=tasks)]


def throttle_notes(stats: PartitionStats | QueueStats, now: datetime | None) -> list[str]:
    """Return until when a queue or tenant is throttled, if it is."""
    if (end := stats.throttled_until) is None:
        return []
    if isinstance(stats, QueueStats) and stats.is_recovering:
        text = gettext("Redis has restarted or lost data. Jobs start again at {time}.")
        return [format_html(text, time=markup.absolute_time(end, now))]
    text = gettext("Throttled until {time}. To start jobs sooner, click “{button}”.")
    button = gettext("Resume") if stats.paused else gettext("End throttle")
    return [format_html(text, time=markup.absolute_time(end, now), button=button)]


def _rate_notes(limits: QueueStats | None) -> list[str]:
    """Return until when a queue's ``RATE`` holds its ready jobs back, if it does."""
    if limits is None or limits.now is None or (end := limits.available_at) is None:
        return []
    if end <= (limits.throttled_until or limits.now):
        return []
    text = gettext("This queue has reached its RATE. The next job can start at {time}.")
    return [format_html(text, time=markup.absolute_time(end, limits.now))]


def job_counts(links: Links, queue: str, stats: object, key: str | None = None) -> list[Stat]:
    """Return the ready, scheduled and running jobs of a queue or tenant."""
    counts = {state: getattr(stats, state, None) for state in ("ready", "scheduled", "leased")}
    return [
        Stat(state_label(state), number(n), links.jobs(queue, state, key) if n else "")
        for state, n in counts.items()
    ]
