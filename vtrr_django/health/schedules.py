"""Check that a queue's schedules fire."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from vtrr_django.health.probe import Probe
from vtrr_django.health.reclaim import overdue_after
from vtrr_django.health.report import Finding, Status, finding
from vtrr_django.queues.explain.queue_reasons import how_to_start_worker
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.schedules.schedule import Schedule, schedule_rows
from vtrr_django.tasks.discovery import load_tasks

if TYPE_CHECKING:
    from vtrr_django.models import ScheduleState


@dataclass
class ScheduleStatus:
    """``state`` is "active", "paused", "failed", "overdue", or "no_workers" if none has seen it.

    ``is_missed`` is whether it isn't paused, and is overdue or so is its retry after a failure.
    """

    schedule: Schedule
    row: ScheduleState
    state: str
    is_missed: bool = False


def schedule_statuses(queue: Queue, now: datetime) -> list[ScheduleStatus]:
    """Return the status of each schedule. A queue without schedules needs no query."""
    load_tasks(strict=False)
    if not queue.schedules:
        return []
    query = schedule_rows(queue.config.database, queue.name)
    store = next(iter(queue.schedules.values())).store
    rows = {row.name: row for row in store.with_retries(lambda: list(query.all()))}
    # HEALTH_MAX_WAIT allows for longer gaps, such as between --burst runs from cron.
    limit = max(overdue_after(queue), queue.config.health_max_wait or 0.0)
    statuses = []
    for name, schedule in sorted(queue.schedules.items()):
        row = rows.get(name) or schedule.new_row(now)
        due_at = schedule.next_work(row) or now
        is_late = (now - max(due_at, row.retry_at or due_at)).total_seconds() > limit
        if name not in rows:
            state = "no_workers"
        elif row.error_class and (row.active_since or schedule.next_work(row)):
            state = "failed"
        elif is_late:
            state = "overdue"
        else:
            state = "active" if row.active_since else "paused"
        statuses.append(ScheduleStatus(schedule, row, state, is_late and bool(row.active_since)))
    return statuses


def unserved_schedules(probe: Probe) -> list[str]:
    """Return the names of the schedules that are overdue because the queue has no worker."""
    if probe.unserved_schedules is None:
        statuses = None
        figures = probe.activity or probe.totals
        # Reading the statuses imports the project's tasks, which the admin must not do in vain.
        may_have_any = probe.activity is None or probe.activity.has_schedules
        if figures and may_have_any and probe.worker_count == 0:
            query = partial(schedule_statuses, probe.queue, figures.now)
            statuses = probe.query_database(query, "reading schedules")
        probe.unserved_schedules = _unserved(probe, statuses or [])
    return probe.unserved_schedules


def _unserved(probe: Probe, statuses: list[ScheduleStatus]) -> list[str]:
    missed = [one.schedule.name for one in statuses if one.is_missed]
    needs_worker = missed and probe.stats is not None and not probe.stats.paused
    return missed if needs_worker and probe.worker_count == 0 else []


def schedules_finding(probe: Probe, now: datetime) -> Finding | None:
    """Return the "schedules" finding, if the queue has any."""
    query = partial(schedule_statuses, probe.queue, now)
    if not (statuses := probe.query_database(query, "reading schedules")):
        return None
    failed = [one.schedule.name for one in statuses if one.state == "failed"]
    late = [one.schedule.name for one in statuses if one.state in ("overdue", "no_workers")]
    problems = [f"Failed: {', '.join(failed)}. See the admin or the log."] if failed else []
    status: Status = "warning" if failed or late else "ok"
    if unserved := _unserved(probe, statuses):
        status = "critical"
        problems.append(
            f"Overdue without an active worker: {', '.join(unserved)}. "
            + how_to_start_worker(probe.queue)
        )
    elif late:
        problems.append(
            f"Overdue or not started: {', '.join(late)}. Check that a worker or vtrr_reclaim is "
            "running, and that tenants functions return."
        )
    return finding(
        "schedules",
        status,
        " ".join([f"Schedules: {len(statuses):,}.", *(problems or ["None is overdue."])]),
        schedules=len(statuses),
        failed=len(failed),
        overdue=len(late),
    )
