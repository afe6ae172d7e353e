"""List one tenant's jobs by the statuses that ``find()`` reports."""

from __future__ import annotations

from dataclasses import replace
from typing import Final, get_args

from vtrr_django.db.store import Store
from vtrr_django.domain import values as checks
from vtrr_django.domain.job.cursor import bad_cursor
from vtrr_django.domain.job.status import JobStatus, Status, StatusPage, unfinished_status
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.inspect import MAX_PER_PAGE, InspectMixin, with_progress

_LIVE_STATES: Final = {"waiting": ("ready", "scheduled"), "running": ("leased",)}


def list_jobs(
    queue: InspectMixin, key: str, status: Status, after: str | None, limit: int
) -> StatusPage:
    """See :meth:`TenantQueue.jobs`."""
    if status not in get_args(Status):
        problem = f"Must be one of {', '.join(get_args(Status))}, not {checks.describe(status)}."
        raise ValidationError("status", problem)
    checks.check_integer(limit, "limit", 1, MAX_PER_PAGE)
    if status in _LIVE_STATES:
        page = _live_page(queue, key, _LIVE_STATES[status], after or None, limit)
    else:
        page = _finished_page(queue, key, status, after or None, limit)
    return replace(page, jobs=[with_progress(queue, job) for job in page.jobs])


def _finished_page(
    queue: InspectMixin, key: str, status: str, after: str | None, limit: int
) -> StatusPage:
    from vtrr_django.engines.shared.history_pages import HistoryPages  # noqa: PLC0415 - models

    if after is None:
        queue.engine.archive()
    history = HistoryPages(Store(queue.config.database), queue.name, key)
    page = history.page(status, after, limit)
    return history.with_results(page, queue.config.result_ttl) if status == "completed" else page


def _live_page(
    queue: InspectMixin, key: str, states: tuple[str, ...], after: str | None, limit: int
) -> StatusPage:
    """Join the listings of several states. The cursor is a state, a dot and that state's cursor."""
    first, _, cursor = str(after or states[0]).partition(".")
    if first not in states:
        raise bad_cursor(after)
    jobs: list[JobStatus] = []
    for state in states[states.index(first) :]:
        if len(jobs) < limit:
            found, cursor = _fill(queue, key, state, cursor, limit - len(jobs))
            jobs += found
            if not cursor:
                continue
        return StatusPage(jobs=jobs, next=f"{state}.{cursor}")
    return StatusPage(jobs=jobs)


def _fill(
    queue: InspectMixin, key: str, state: str, cursor: str, limit: int
) -> tuple[list[JobStatus], str]:
    """Return a full page unless it is the last one, and the next page's cursor or "".

    Redis scans all tenants' scheduled and running jobs, so its own pages can be empty. Their
    cursors would also contain the id of another tenant's job.
    """
    jobs: list[JobStatus] = []
    total = None
    while True:
        page = queue.jobs(state, partition_key=key, after=cursor or None, limit=limit - len(jobs))
        jobs += map(unfinished_status, page.jobs)
        cursor = page.next or ""
        if not cursor or len(jobs) == limit:
            return jobs, cursor
        if total is None:
            total = sum(getattr(tenant, state) for tenant in queue.partitions(key))
        if len(jobs) >= total:
            return jobs, ""
