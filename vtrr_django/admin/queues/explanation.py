"""Show why a job is waiting, with the actions that would help."""

from __future__ import annotations

from typing import Any

from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.permissions import SEE_PAYLOADS, STEER, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.explanation import Explanation, Reason
from vtrr_django.models import QueueState
from vtrr_django.queues.explain.snapshot import Snapshot


def badge_state(job: JobInfo, explanation: Explanation) -> str:
    """Return a job's state for its badge. A job that cannot start is not called ready."""
    if "lock" in explanation.codes:
        return "locked"
    if job.is_set_aside:
        return "paused"
    state = job.state.name.lower()
    is_only_scheduled = state == "scheduled" and explanation.earliest_start
    return "blocked" if explanation.blocked and not is_only_scheduled else state


def reason_rows(
    view: QueueView, snapshot: Snapshot, job: JobInfo, explanation: Explanation
) -> list[dict[str, Any]]:
    """Return the ``reasons`` for ``_explanation.html``."""
    see_payloads, may_steer = (has_perm(view.request, name) for name in (SEE_PAYLOADS, STEER))
    return [
        {
            "message": reason.message,
            "blocking": reason.blocking,
            "until": reason.until and markup.absolute_time(reason.until, snapshot.now),
            "error": (see_payloads and reason.error) or reason.error_class,
            "hint": reason.hint,
            "links": _links(view, job, reason, may_steer=may_steer),
            "button": may_steer and _button(snapshot, job, reason),
        }
        for reason in explanation.reasons
    ]


def _button(snapshot: Snapshot, job: JobInfo, reason: Reason) -> dict[str, Any] | None:
    if reason.code == "task_paused" and not reason.hint:  # A hint means that it is being resumed.
        label = gettext("Resume task")
        return {
            "verb": "resume_task",
            "label": label,
            "queue": snapshot.queue,
            "task": job.task_name,
        }
    buttons = {
        "queue_paused": ("resume", gettext("Resume queue")),
        "tenant_paused": ("resume", gettext("Resume tenant")),
        "lease_expired": ("reclaim", gettext("Reclaim expired leases")),
    }
    tenant = snapshot.tenant(job.partition_key) if reason.code.startswith("tenant_") else None
    if not (tenant or snapshot.depth).paused:  # This button would also end the pause.
        end = ("resume", gettext("End throttle"))
        buttons |= {"queue_throttled": end, "tenant_throttled": end}
        if (rate := snapshot.queue.config.rate) and rate.rate.by_weight:
            buttons["queue_rate"] = ("resume", gettext("End the wait"))
    if reason.code not in buttons:
        return None
    verb, label = buttons[reason.code]
    return {"verb": verb, "label": label, "queue": snapshot.queue, "tenant": tenant}


def _links(
    view: QueueView, job: JobInfo, reason: Reason, *, may_steer: bool
) -> list[tuple[str, str]]:
    urls, queue, key = view.links, job.queue, job.partition_key
    links = [
        (urls.job(*one), gettext("Job %(id)s") % {"id": markup.plain_name(one.id)})
        for one in reason.jobs
    ]
    if reason.code in ("concurrency_limit", "reserve"):
        links.append((urls.jobs(queue, "leased", key), gettext("View its running jobs")))
    elif reason.code == "next":
        links.append((urls.jobs(queue, "leased"), gettext("View running jobs")))
        links.append((urls.url(QueueState, "changelist"), gettext("View all queues")))
    elif reason.code == "jobs_ahead":
        links.append((urls.jobs(queue, "ready", key), gettext("View its ready jobs")))
    if may_steer and reason.code in ("concurrency_limit", "tenant_rate"):
        links.append((urls.tenant(queue, key), gettext("Change its limits")))
    return links
