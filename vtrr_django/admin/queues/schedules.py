"""The table of schedules on a queue's page, and its buttons."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.permissions import SEE_PAYLOADS, STEER, has_perm
from vtrr_django.admin.queues.changes import ButtonView
from vtrr_django.exceptions import OUTAGE_ERRORS
from vtrr_django.health.schedules import ScheduleStatus
from vtrr_django.tasks.discovery import load_tasks


def schedule_row(request: HttpRequest, status: ScheduleStatus, now: datetime) -> dict[str, Any]:
    """Return the context of one row."""
    schedule, row = status.schedule, status.row
    has_zones = bool(
        schedule.tenants is not None and schedule.timetable.cron and any(row.zones or ())
    )
    return {
        "name": schedule.name,
        "task": markup.name(schedule.task_name),
        "timing": schedule.timetable.cron if has_zones else schedule.timing,
        "tenants": schedule.tenants is not None,
        "zones": has_zones,
        "default_zone": schedule.zone if has_zones and "" in (row.zones or ()) else "",
        "state": markup.state_badge(status.state),
        "paused": row.active_since is None,
        "last_run": markup.relative_time(row.last_run_at, now),
        "next_run": markup.relative_time(schedule.next_run(row), now),
        "error": row.reason if has_perm(request, SEE_PAYLOADS) else row.error_class,
    }


class ScheduleActionView(ButtonView):
    """Pause or resume a schedule, or run it now."""

    permissions = (STEER,)

    def post(self, request: HttpRequest) -> HttpResponse:
        load_tasks(strict=False)
        name, verb = request.POST.get("schedule", ""), request.POST.get("action", "")
        texts = {
            "pause": (
                gettext("Tried to pause schedule {name}."),
                gettext("Paused schedule {name}."),
            ),
            "resume": (
                gettext("Tried to resume schedule {name}."),
                gettext("Resumed schedule {name}."),
            ),
            "run_now": (
                gettext("Tried to request a run of schedule {name}."),
                gettext("Requested a run of schedule {name}."),
            ),
        }
        if name not in self.queue.schedules or verb not in texts:
            raise Http404(gettext("Unknown schedule or action."))
        schedule, detail = self.queue.schedules[name], ""
        if verb == "run_now":
            detail = gettext("A worker will enqueue its jobs within a few seconds.")
            if schedule.spread:
                text = gettext("They are spread over %s.")
                detail += " " + text % markup.duration(schedule.spread)
        tried, done = (text.format(name=name) for text in texts[verb])
        try:
            self.attempt(tried, getattr(schedule, verb))
        except OUTAGE_ERRORS as error:
            self.report_error(error)
        else:
            self.changed(done, detail)
        return self.redirect_back()
