"""Show a job's lock, and the jobs that hold it."""

from __future__ import annotations

import json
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

_MAX_HOLDERS: Final = 10


def held_ids(view: QueueView, jobs: Sequence[JobInfo]) -> set[str]:
    """Return the scheduled jobs that are waiting for a lock, and not for their due time."""
    if ids := [job.id for job in jobs if job.state is State.SCHEDULED and stored_lock(job.payload)]:
        with suppress(*OUTAGE_ERRORS):  # The jobs are then shown as scheduled.
            requests = view.queue.locks.requests(ids)
            return {one.id for one in requests if one.stage in (Stage.WAITING, Stage.GRANTED)}
    return set()


def lock_fields(
    view: QueueView, job: JobInfo | FinishedJob, arguments: str
) -> list[tuple[str, str]]:
    """Return the rows for a job's page. ``arguments`` is the text that this user may see."""
    if (lock := stored_lock(job.payload)) is None:
        return []
    name: str = markup.long_name(_visible_name(lock, job.payload, arguments))
    limit = gettext("1, in order") if lock.ordered else f"{lock.limit:,}"
    fields = [(gettext("Lock"), name), (gettext("Lock limit"), limit)]
    if isinstance(job, JobInfo):
        with suppress(*OUTAGE_ERRORS):  # The page reports the outage.
            fields.append((gettext("Lock held by"), _holders(view, job, lock)))
    return fields


def _visible_name(lock: Lock, payload: str, arguments: str) -> str:
    """Return a lock's name without the arguments that are hidden from this user."""
    name, (args, kwargs) = lock.name, load_payload(payload)
    texts = [str(value) for value in (*args, *kwargs.values()) if isinstance(value, str | int)]
    for text in sorted(texts, key=len, reverse=True):
        if text not in arguments and json.dumps(text, ensure_ascii=False) not in arguments:
            name = name.replace(text, "…")
    return name


def _holders(view: QueueView, job: JobInfo, lock: Lock) -> str:
    digest = lock.digest(job.partition_key)
    holders = [one for one in view.queue.locks.of_locks([digest]).get(digest, []) if one.is_holder]
    if any((one.queue, one.id) == (job.queue, job.id) for one in holders):
        return gettext("This job")
    links = [(view.links.job(one.queue, one.id), markup.name(one.id)) for one in holders]
    return format_html_join(", ", '<a href="{}">{}</a>', links[:_MAX_HOLDERS]) or markup.EMPTY
