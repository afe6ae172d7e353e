"""Show the progress of jobs, and whether they were asked to stop."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django.utils.html import format_html
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.db.store import Store
from vtrr_django.domain.job.progress import has_stop_option
from vtrr_django.engines.shared.running_jobs import read_progress
from vtrr_django.exceptions import OUTAGE_ERRORS


def progress_cells(view: QueueView, jobs: Mapping[str, datetime | None]) -> dict[str, str]:
    """Return HTML for the jobs that have reported progress, given their ``enqueued_at`` by id."""
    try:
        found = read_progress(Store(view.queue.config.database), view.queue.name, jobs)
    except OUTAGE_ERRORS:
        return dict.fromkeys(jobs, gettext("Unavailable"))
    show_text = has_perm(view.request, SEE_PAYLOADS)
    return {
        job_id: format_html(
            "{} {}",
            markup.progress_bar(progress.done, progress.total),
            markup.name(progress.text) if progress.text and show_text else "",
        )
        for job_id, progress in found.items()
    }


def stop_badge(options: Mapping[str, Any], enqueued_at: datetime | None) -> str:
    """Return a badge if a job was asked to stop, or else ""."""
    return markup.state_badge("stop_requested") if has_stop_option(options, enqueued_at) else ""
