"""The reasons that apply to one job."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, cast

from django.utils.translation import gettext, ngettext

from vtrr_django.domain.formats import format_count
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.explanation import Reason, RelatedJob
from vtrr_django.domain.job.forced_stop import ForcedStop, forced_stop_of
from vtrr_django.domain.job.locks import Stage, stored_lock
from vtrr_django.domain.job.merging import has_yielded
from vtrr_django.domain.job.postponement import postponement_of
from vtrr_django.domain.job.progress import has_stop_option
from vtrr_django.domain.job.refusals import SKIPPED_BASE
from vtrr_django.domain.job.room import request_in
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import load_options, read_metadata
from vtrr_django.exceptions import VTRRError
from vtrr_django.queues.by_task.names import is_paused
from vtrr_django.queues.explain.snapshot import MAX_AHEAD, Snapshot
from vtrr_django.queues.inspect import InspectMixin
from vtrr_django.queues.unique.starting import jobs_to_wait_for
from vtrr_django.tasks.discovery import load_tasks

MAX_HOLDERS: Final = 10

ANSWER_SECONDS: Final = 15.0
"""How much longer than ``RECLAIM_INTERVAL`` a worker may need to answer a forced stop."""


def task_pause(snapshot: Snapshot, job: JobInfo) -> Iterator[Reason]:
    """Yield a reason if a waiting job's task is paused, or its resume hasn't reached the job."""
    if is_paused(snapshot.queue, snapshot.depth.task_pauses, job.task_name):
        yield Reason(code="task_paused", message=gettext("Jobs of this kind are paused."))
    elif job.is_set_aside:
        yield Reason(
            code="task_paused",
            message=gettext("Jobs of this kind are being resumed."),
            hint=gettext("Workers and “manage.py vtrr_reclaim” finish an interrupted resume."),
        )


def obstacles(snapshot: Snapshot, job: JobInfo) -> list[Reason]:
    """Return the other jobs or the time that a job is waiting for."""
    code = postponement_of(job).code
    if reason := _lock(snapshot, job):
        return [reason]  # A held job's due time means nothing.
    if code == "task_paused":
        return []  # Its due time means nothing either.
    special = {"unknown_task": _unknown_task, "refused": _refused, "backlog_full": _backlog_full}
    if code in special:
        return [special[code](snapshot, job)]
    is_due = snapshot.is_due(job)
    if (is_due or code == "postponed") and (reason := _identical_job(snapshot, job)):
        return [reason]
    return [] if is_due else [_delay(snapshot, job)]


def _lock(snapshot: Snapshot, job: JobInfo) -> Reason | None:
    if (lock := stored_lock(job.payload)) is None:
        return None
    locks, (own, holders) = snapshot.queue.locks, snapshot.lock(job)
    is_full = len(holders) >= min([lock.limit, *(one.lock_limit for one in holders)])
    is_taken = is_full and not (own and own.is_holder)
    is_held = own is not None and own.stage in (Stage.WAITING, Stage.GRANTED)
    if not (is_taken if snapshot.is_due(job) else is_held):
        return None
    others = [RelatedJob(one.queue, one.id) for one in holders if one != own]
    if not others:
        return Reason(code="lock", message=gettext("The job's lock is being passed on."))
    message = ngettext(
        "Another job holds the lock that this job needs.",
        "Other jobs hold the lock that this job needs.",
        len(others),
    )
    place = None
    if own is not None and own.stage == Stage.WAITING:
        place = locks.waiting.place(own)
        sentence = gettext("This job is number %(place)s among those that are waiting for it.")
        message += " " + sentence % {"place": format_count(place)}
    hint = _removed_queue(snapshot, {one.queue for one in others} - {job.queue})
    hint = hint or locks.other_store_hint(holders)
    jobs = tuple(others[:MAX_HOLDERS])
    return Reason(code="lock", message=message, jobs=jobs, place=place, hint=hint)


def _removed_queue(snapshot: Snapshot, names: set[str]) -> str:
    """Return a hint if one of the holders' queues is no longer in the settings."""
    if not (removed := names and names & {*snapshot.queue.locks.removed_queues.names()}):
        return ""
    return gettext(
        "Queue %(name)s is not in the settings. Add it again, or if no other release runs it, free "
        "its locks with “manage.py vtrr_unlock --queue=%(name)s”."
    ) % {"name": min(removed)}


def _identical_job(snapshot: Snapshot, job: JobInfo) -> Reason | None:
    if not (others := jobs_to_wait_for(snapshot.queue.engine, job)):
        return None
    return Reason(
        code="unique",
        message=gettext("An identical job has started, and must finish first."),
        jobs=tuple(RelatedJob(job.queue, one.id) for one in others),
    )


def unsent() -> Reason:
    """Return the reason of a job that is still in the database, because of ``RELIABLE_ENQUEUE``."""
    return Reason(
        code="unsent",
        message=gettext("The job is saved, and waits to be sent to the queue."),
        hint=gettext("Workers and “manage.py vtrr_reclaim” send it once Redis accepts it."),
    )


def _unknown_task(snapshot: Snapshot, job: JobInfo) -> Reason:
    if read_metadata(job.payload):
        hint = gettext(
            "Workers import a Django task by its path. If you have moved it, import it in its old "
            "module too, and restart them. Their log shows the import error."
        )
    else:
        load_tasks(strict=False)  # For moved_task_hint(), as a web process may lack the task.
        hint = gettext(
            "Define or import the task in the tasks.py of an installed app, and restart the "
            "workers. Their log shows any import error."
        )
    return Reason(
        code="unknown_task",
        message=gettext("The job's task is not registered in the last worker that got it."),
        blocking=not snapshot.is_due(job),  # The next worker may have newer code.
        hint=hint,
    )


def _refused(snapshot: Snapshot, job: JobInfo) -> Reason:
    if postponement_of(job).text == SKIPPED_BASE:
        hint = gettext(
            "Only Celery applies the task's base class. Run a Celery worker for the queue's "
            "CELERY_QUEUE, or move the class's code into the task or TENANT_SCOPE, and remove base."
        )
    else:
        hint = gettext(
            "Async tasks cannot run in a gevent or eventlet pool. Run a worker with the prefork or "
            "threads pool, or vtrr_worker."
        )
    return Reason(
        code="refused",
        message=gettext("The last worker that got the job cannot run its task safely."),
        blocking=not snapshot.is_due(job),  # The next worker may be of another kind.
        hint=hint,
    )


def _backlog_full(snapshot: Snapshot, job: JobInfo) -> Reason:
    return Reason(
        code="backlog_full",
        message=gettext("The job is waiting for room in a backlog, to enqueue more jobs."),
        blocking=not snapshot.is_due(job),  # There may be room by now.
        hint=_backlog_hint(snapshot, job),
    )


def _backlog_hint(snapshot: Snapshot, job: JobInfo) -> str:
    """Describe the full backlog. Only the hint may, because it can be another tenant's."""
    if (request := request_in(load_options(job.payload))) is None:
        return ""
    try:
        if request.queue != snapshot.queue.name:
            snapshot = Snapshot(cast("InspectMixin", snapshot.queue.sibling(request.queue)))
        tenant = snapshot.tenant(request.partition_key)
    except VTRRError:  # That queue is unavailable, or on another server.
        return ""
    hint = gettext(
        "It needs room in the PARTITION_BACKLOG of tenant “%(tenant)s” in queue %(queue)s "
        "(new jobs: %(new)s, ready jobs: %(ready)s, scheduled jobs: %(scheduled)s)."
    ) % {
        "tenant": request.partition_key,
        "queue": request.queue,
        "new": format_count(request.jobs),
        "ready": format_count(tenant.ready),
        "scheduled": format_count(tenant.scheduled),
    }
    if snapshot.depth.paused or tenant.paused:
        return f"{hint} {gettext('Those jobs are paused.')}"
    if snapshot.depth.task_pauses.names:
        return f"{hint} {gettext('The jobs of paused tasks count as scheduled.')}"
    return hint


def moved_task_hint(snapshot: Snapshot, job: JobInfo) -> str:
    """Return a hint if only another queue has the job's task, or else ""."""
    if (other := snapshot.queue.other_queue_with(job.task_name)) is None:
        return ""
    return gettext(
        "The task is registered on queue %(other)s, but not on %(queue)s. If you have moved it, "
        "keep it on both until its old jobs have finished. See “Moving a task” in "
        "docs/reference/tasks.md."
    ) % {"other": other, "queue": job.queue}


def _delay(snapshot: Snapshot, job: JobInfo) -> Reason:
    code, error_class, text = postponement_of(job)
    if code == "retry" and not text and job.parent_id and snapshot.queue.holds_for:
        # Under make_fair(), a retry is a new job, and its parent is the attempt that failed.
        for attempt in snapshot.queue.figures.attempts(job.parent_id)[:1]:
            error_class, text = attempt.error_class, attempt.reason
    messages = {
        "retry": gettext("The last attempt failed, and the job will be retried."),
        "snoozed": gettext("The job was snoozed, and will run again later."),
        "postponed": gettext("A worker could not run the job yet, and has postponed it."),
    }
    message = messages.get(code) or gettext("The job is scheduled for later.")
    return Reason(
        code=code, message=message, until=job.ready_at, error_class=error_class, error=text
    )


def retry(snapshot: Snapshot, job: JobInfo) -> Reason | None:
    """Return the reason, with the last error, if a scheduled or leased job awaits a retry."""
    if job.state is State.LEASED:
        return next((one for one in lease(snapshot, job) if one.code == "retry"), None)
    return _delay(snapshot, job) if postponement_of(job).code == "retry" else None


def turn(snapshot: Snapshot, job: JobInfo) -> Iterator[Reason]:
    """Yield a due job's place among its tenant's jobs."""
    if has_yielded(job):
        message = gettext("The job has saved its progress, and will continue at its next turn.")
        yield Reason(code="yielded", message=message, blocking=False)
    ready = snapshot.first_ready(job.partition_key)
    ids = [one.id for one in ready]
    if job.id in ids:
        count = ids.index(job.id)
    else:
        count = sum(_rank(snapshot, one) <= _rank(snapshot, job) for one in ready)
    place = count + 1 if count < MAX_AHEAD else None
    if place is None:
        message = gettext("At least %(count)s of this tenant's %(total)s ready jobs come first.")
    else:
        message = ngettext(
            "%(count)s other job of this tenant comes first.",
            "%(count)s other jobs of this tenant come first.",
            count,
        )
    if count:
        values = {"count": count, "total": format_count(snapshot.tenant(job.partition_key).ready)}
        yield Reason(code="jobs_ahead", message=message % values, blocking=False, place=place)


def _rank(snapshot: Snapshot, job: JobInfo) -> tuple[int, float]:
    return -job.priority, (job.ready_at or snapshot.now).timestamp()


def has_retry_lease(snapshot: Snapshot, job: JobInfo) -> bool:
    """Return whether a lease is as long as Celery's ``self.retry()`` makes it for its message."""
    config, expires_at = snapshot.queue.config, job.lease_expires_at or snapshot.now
    seconds = (expires_at - snapshot.now).total_seconds()
    return bool(config.celery_queue) and seconds > 2 * config.lease_seconds


def lease(snapshot: Snapshot, job: JobInfo) -> Iterator[Reason]:
    """Yield why a job that has a lease is not running."""
    if job.lease_expires_at is None or job.leased_at is None:
        return
    if job.lease_expires_at < snapshot.now:
        yield Reason(
            code="lease_expired",
            message=gettext("The job's worker has stopped responding."),
            hint=gettext("Another worker, or “manage.py vtrr_reclaim”, will reclaim the job."),
        )
    elif has_retry_lease(snapshot, job):
        for attempt in snapshot.queue.figures.attempts(job.id)[:1]:
            if attempt.at >= job.leased_at:
                message = gettext("The last attempt failed, and the job will be retried.")
                yield Reason(
                    code="retry",
                    message=message,
                    error_class=attempt.error_class,
                    error=attempt.reason,
                )


def stopping(snapshot: Snapshot, job: JobInfo) -> Iterator[Reason]:
    """Yield the state of a running job's stop request, if it has one."""
    if stop := forced_stop_of(job):
        code, message, hint = _forced(snapshot, stop)
        hint %= {"worker": stop.worker_id or job.worker_id}
        yield Reason(code=code, message=message, hint=hint, blocking=False)
    elif has_stop_option(load_options(job.payload), job.enqueued_at):
        yield Reason(
            code="stop_requested",
            message=gettext("The job was asked to stop, and is still running."),
            hint=gettext(
                "A job only stops when it checks for the request. If it hangs, force it to stop."
            ),
            blocking=False,
        )


def _forced(snapshot: Snapshot, stop: ForcedStop) -> tuple[str, str, str]:
    """Return the code, message and hint for the worker's answer."""
    forced = "stop_forced", gettext("The job is being forced to stop.")
    failed = "stop_failed", gettext("The job could not be forced to stop.")
    if stop.accepted:
        return *forced, gettext(
            "Worker %(worker)s is ending its process. Its other jobs get up to a minute to finish."
        )
    if stop.accepted is False:
        return *failed, gettext(
            "Worker %(worker)s cannot end a single job. Restart it, and kill it if it waits for "
            "this job. The job fails after its lease has expired."
        )
    waited = (snapshot.now - stop.requested_at).total_seconds()
    if waited < snapshot.queue.config.reclaim_interval + ANSWER_SECONDS:
        return *forced, gettext("Worker %(worker)s should notice the request shortly.")
    return *failed, gettext(
        "Worker %(worker)s has not answered. It may be a remote worker, run an older release, or "
        "be blocked. Restart it, and kill it if it waits for this job. The job fails after its "
        "lease has expired."
    )
