"""The page of a completed or failed job."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from django.contrib import messages
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils import timezone
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.history.lineage import Lineage
from vtrr_django.admin.history_queries import (
    FinishedJob,
    HistoryModel,
    all_rows,
    finished_field,
    history_database,
)
from vtrr_django.admin.links import Links
from vtrr_django.admin.markup import duration, number
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.db.store import Store
from vtrr_django.domain.job import CELERY_MESSAGE, LEASE_TIMEOUT, JobInfo, expiry_time
from vtrr_django.domain.job.celery_ids import celery_task_id
from vtrr_django.domain.job.msg_ids import given_msg_id
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import load_options, read_metadata
from vtrr_django.engines.shared.find import is_expired
from vtrr_django.exceptions import OUTAGE_ERRORS, VTRRError
from vtrr_django.models import CompletedJob, FailedJob, JobResult
from vtrr_django.queues.by_task.names import names_of
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.leasing.step_rows import read_steps
from vtrr_django.redact import (
    arguments_for_people,
    context_for_people,
    result_for_people,
    steps_for_people,
)

MAX_TEXT_LENGTH: Final = 200_000


def find_job(model: HistoryModel, key: str) -> Any:
    """Return the job with a ``job_key()`` or primary key, or None."""
    queue, colon, job_id = key.partition(":")
    if colon and "\0" not in key:
        return all_rows(model, history_database(queue)).filter(queue=queue, id=job_id).first()
    if re.fullmatch(r"[0-9]{1,18}", key):
        return all_rows(model, history_database(None)).filter(seq=int(key)).first()
    return None


def find_result(queue: str, job_id: str) -> JobResult | None:
    """Return a job's stored result, unless it has expired."""
    rows = JobResult.objects.using(history_database(queue)).filter(queue=queue, id=job_id)
    if (found := declared_queues().get(queue)) and (ttl := found.config.result_ttl) is not None:
        rows = rows.filter(completed_at__gt=timezone.now() - timedelta(seconds=ttl))
    return rows.first()


def result_text(job: object) -> str:
    """Return the redacted result of a completed job, or "" if there is none."""
    if isinstance(job, CompletedJob):
        stored = find_result(job.queue, job.id)
        job = stored if stored and stored.completed_at == job.completed_at else None
    return result_for_people(job.task_name, job.result) if isinstance(job, JobResult) else ""


def steps_text(job: JobInfo | FinishedJob) -> str:
    """Return the redacted steps of a resumable job, or "" if it has none."""
    store = Store(history_database(job.queue))
    try:
        steps = read_steps(store, job.queue, job.id, load_options(job.payload))
    except OUTAGE_ERRORS:
        return gettext("Unavailable")
    return steps_for_people(job.task_name, steps)


def job_context(request: HttpRequest, links: Links, job: FinishedJob) -> dict[str, Any]:
    """Return the template context."""
    see_payloads, texts = has_perm(request, SEE_PAYLOADS), []
    if see_payloads:
        if isinstance(job, FailedJob):
            texts = [(gettext("Reason"), job.reason), (gettext("Traceback"), job.traceback)]
        texts.append((gettext("Result"), result_text(job)))
        texts.append((gettext("Steps"), steps_text(job)))
        texts.append((gettext("Arguments"), arguments_for_people(job.task_name, job.payload)))
        texts.append((gettext("Context"), context_for_people(job.task_name, job.payload)))
    failed, configured = isinstance(job, FailedJob), job.queue in declared_queues()
    label = gettext("Failed job {id}") if failed else gettext("Completed job {id}")
    lineage = Lineage(job.queue, str(job._state.db), links, links.finished_job)
    key = job.partition_key
    return {
        **lineage.context(job.id, job),
        "title": markup.escape_invisible(job.task_name),
        "job_label": label.format(id=markup.truncate_middle(job.id)),
        "original": job,
        "configured": configured,
        "see_payloads": see_payloads,
        "queue_name": markup.name(job.queue),
        "queue_url": links.queue(job.queue) if configured else "",
        "task": markup.name(job.task_name),
        "tenant": TenantNames([key]).html(key),
        "tenant_url": links.url(type(job), "changelist", queue=job.queue, partition=key),
        "fields": [*option_fields(job), *outcome_fields(job)],
        "texts": [(label, markup.truncate(text, MAX_TEXT_LENGTH)) for label, text in texts if text],
    }


def option_fields(job: JobInfo | FinishedJob) -> list[tuple[str, str]]:
    """Return the labels and values that a job has in any state."""
    enqueued_at = job.enqueued_at if isinstance(job, JobInfo) else markup.aware(job.created_at)
    options = load_options(job.payload)
    expires_at = enqueued_at and expiry_time(options, enqueued_at)
    task_id = celery_task_id(options)
    retries = retries_used(job, options)
    return [
        *([(gettext("Celery task ID"), markup.name(task_id))] if task_id else ()),
        *([(gettext("Expires at"), markup.absolute_time(expires_at, None))] if expires_at else ()),
        ("msg_id", markup.name(given_msg_id(job.msg_id, job.payload))),
        (gettext("Weight"), number(job.weight)),
        (gettext("Priority"), number(job.priority)),
        *(() if retries is None else [(gettext("Retries used"), number(retries))]),
        (gettext("Expired leases"), number(job.timeouts)),
    ]


def retries_used(job: JobInfo | FinishedJob, options: dict[str, Any]) -> int | None:
    """Return None for a running Celery task, whose count may include the current attempt."""
    is_running = isinstance(job, JobInfo) and job.state is State.LEASED
    return None if is_running and CELERY_MESSAGE in options else job.delivery_count


def outcome_fields(job: FinishedJob, now: datetime | None = None) -> list[tuple[str, str]]:
    """Return the labels and values of a job's last attempt."""
    finished = gettext("Failed at") if isinstance(job, FailedJob) else gettext("Completed at")
    times = [
        (gettext("Enqueued at"), job.created_at),
        (gettext("Ready at"), job.ready_at),
        (gettext("Started at"), job.claimed_at),
        (finished, getattr(job, finished_field(type(job)))),
    ]
    fields = [
        (gettext("Worker"), markup.name(job.worker_id)),
        *((label, markup.absolute_time(markup.aware(at), now)) for label, at in times),
        (gettext("Run time"), duration(job.runtime)),
    ]
    if isinstance(job, FailedJob):
        fields.append((gettext("Error class"), markup.name(job.error_class)))
        if job.error_class == LEASE_TIMEOUT:
            cause = gettext(
                "The job raised no exception. Its worker crashed, was killed or lost its "
                "connection, or the job exceeded its hard time limit."
            )
            fields.append((gettext("Cause"), cause))
    elif note := _expired_result(job):
        fields.append((gettext("Result"), note))
    return fields


def _expired_result(job: CompletedJob) -> str:
    """Explain that a job's result has expired. Return "" if it hasn't, or if there was none."""
    queue = declared_queues().get(job.queue)
    if queue is None or CELERY_MESSAGE in load_options(job.payload):  # Celery keeps its results.
        return ""
    ttl = queue.config.result_ttl
    if not is_expired(markup.aware(job.completed_at), datetime.now(UTC), ttl):
        return ""
    task = queue.resolve(names_of(queue, job.task_name)[0])
    if read_metadata(job.payload) or (task and task.options.store_result):
        text = gettext("The result expired after %(duration)s (RESULT_TTL).")
    elif task is None:  # Only its workers know whether it stores results.
        text = gettext("If the job had a result, it expired after %(duration)s (RESULT_TTL).")
    else:
        return ""
    return text % {"duration": duration(ttl)}


def redirect_missing(
    request: HttpRequest, links: Links, model: HistoryModel, key: str, list_url: str
) -> HttpResponse:
    """Redirect to the current page of a job that is not in this table, or to the list."""
    queue, _, job_id = key.partition(":")
    other: HistoryModel = CompletedJob if model is FailedJob else FailedJob
    if (url := links.finished_job(other, queue, job_id)) and find_job(other, key):
        failed = other is FailedJob
        text = gettext("Job {id} has failed.") if failed else gettext("Job {id} has completed.")
    elif queue in declared_queues() and _is_unfinished(queue, job_id):
        url = links.job(queue, job_id)
        text = gettext("Job {id} is now waiting or running.")
    else:
        url = ""
        text = gettext(
            "Job {id} was not found. It may have been discarded or removed from the history."
        )
    messages.info(request, text.format(id=markup.plain_name(job_id or key)))
    return HttpResponseRedirect(url or list_url)


def _is_unfinished(queue: str, job_id: str) -> bool:
    try:
        return declared_queues()[queue].job(job_id) is not None
    except VTRRError:
        return False
