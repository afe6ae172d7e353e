"""Show a job's lock, and the jobs that hold it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from django.utils.html import format_html_join
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.history_queries import FinishedJob
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.locks import Lock, Stage, stored_lock
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import load_payload
from vtrr_django.exceptions import OUTAGE_ERRORS
from vtrr_django.redact import visible_arguments

_MAX_HOLDERS: Final = 10


def held_ids(view: QueueView, jobs: Sequence[JobInfo]) -> set[str]:
    """Return the scheduled jobs that are waiting for a lock, and not for their due time."""
    if ids := [job.id for job in jobs if job.state is State.SCHEDULED and stored_lock(job.payload)]:
        with suppress(*OUTAGE_ERRORS):  # The jobs are then shown as scheduled.
            requests = view.queue.locks.requests(ids)
            return {one.id for one in requests if one.stage in (Stage.WAITING, Stage.GRANTED)}
    return set()


def lock_fields(
    view: QueueView, job: JobInfo | FinishedJob, *, see_payloads: bool
) -> list[tuple[str, str]]:
    """Return the rows for a job's page. A lock's name can contain any of the job's arguments."""
    if (lock := stored_lock(job.payload)) is None:
        return []
    is_visible = see_payloads and _is_unredacted(job)
    name = markup.long_name(lock.name) if is_visible else gettext("Hidden, like the arguments")
    limit = gettext("1, in order") if lock.ordered else markup.number(lock.limit)
    fields = [(gettext("Lock"), name), (gettext("Lock limit"), limit)]
    if isinstance(job, JobInfo):
        with suppress(*OUTAGE_ERRORS):  # The page reports the outage.
            fields.append((gettext("Lock held by"), _holders(view, job, lock)))
    return fields


def _is_unredacted(job: JobInfo | FinishedJob) -> bool:
    visible = visible_arguments(job.task_name, job.payload, log=False)
    return visible is not None and visible == load_payload(job.payload)


def _holders(view: QueueView, job: JobInfo, lock: Lock) -> str:
    digest = lock.digest(job.partition_key)
    holders = [one for one in view.queue.locks.of_locks([digest]).get(digest, []) if one.is_holder]
    if any((one.queue, one.id) == (job.queue, job.id) for one in holders):
        return gettext("This job")
    links = [(view.links.job(one.queue, one.id), markup.name(one.id)) for one in holders]
    return format_html_join(", ", '<a href="{}">{}</a>', links[:_MAX_HOLDERS]) or markup.EMPTY
