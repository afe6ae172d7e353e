"""The methods of ``Queue`` that change its limits, and its waiting, running and failed jobs."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable
from decimal import Decimal
from functools import partial
from typing import Literal

from asgiref.sync import sync_to_async
from django.db import Error

from vtrr_django.db.transactions import after_commit
from vtrr_django.domain import values as checks
from vtrr_django.domain.estimates import Estimate
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.merging import has_yielded
from vtrr_django.domain.job.progress import LISTENERS, STOPPED
from vtrr_django.domain.job.requeued import Requeued, no_callback_text
from vtrr_django.domain.settings.rates import check_rate
from vtrr_django.domain.values import Duration, Key
from vtrr_django.engines.base import UNSET, Unset
from vtrr_django.exceptions import JobStopped, StoreUnavailable, ValidationError, count_progress
from vtrr_django.execution import error_text
from vtrr_django.queues import purging
from vtrr_django.queues.all_tenants import ALL_TENANTS, changed_tenant
from vtrr_django.queues.batches.methods import BatchMixin
from vtrr_django.queues.by_task.names import find_task
from vtrr_django.queues.enqueuing import events
from vtrr_django.queues.enqueuing.base import logger
from vtrr_django.queues.enqueuing.enqueue import store
from vtrr_django.queues.enqueuing.insertion import Exempt
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.estimates import forecast
from vtrr_django.queues.inspect import checked_ids
from vtrr_django.queues.leasing.source import LocalSource
from vtrr_django.queues.limits.throttles import check_throttle
from vtrr_django.queues.run_now import run_all_now

MAX_PER_REQUEUE = 1_000_000


class ControlMixin(BatchMixin):
    """The part of ``Queue`` that operators and tenants use to control jobs."""

    source: LocalSource

    @abstractmethod
    def measure(self) -> None: ...

    # Limits

    def pause(self, partition_key: Key = ALL_TENANTS) -> None:
        """Pause the queue, or one tenant. No new jobs will start, and resumable jobs yield."""
        self.limits.pause(changed_tenant(partition_key))
        _announce_pause()

    def resume(self, partition_key: Key = ALL_TENANTS) -> None:
        """Resume the queue, or one tenant, after :meth:`pause` or :meth:`throttle`."""
        key = changed_tenant(partition_key)
        self.require_celery()
        self.limits.resume(key)
        self._dispatch_waiting()

    def pause_task(self, task: object) -> None:
        """Start no more jobs of one task, for any tenant. Its resumable jobs yield.

        Inside a transaction, this takes effect after the commit.

        Args:
            task: A task, or its name. The name can omit the module.

        Raises:
            ValidationError: The queue has no such task.
            ConfigurationError: The task cannot be paused.
        """
        name, pauser = find_task(self, task), self.source.pauser
        pauser.check(name)
        self.locks.after_commit(partial(pauser.pause, name))

    def resume_task(self, task: object) -> None:
        """Undo :meth:`pause_task`. The task's jobs return to their places."""
        self.locks.after_commit(partial(self.source.pauser.resume, find_task(self, task)))

    def paused_tasks(self) -> list[str]:
        """Return the names of the paused tasks."""
        self.engine.verify()
        return list(self.engine.task_pauses().names)

    def throttle(self, seconds: Duration | str, partition_key: Key = ALL_TENANTS) -> None:
        """Start no jobs for a while, such as after an outside service has answered 429.

        This never shortens an earlier throttle. Call :meth:`resume` to end one.

        Args:
            seconds: A duration, or the value of a ``Retry-After`` header.
            partition_key: Throttle only this tenant, in this queue. By default, the throttle
                applies to this queue and to those that share its ``RATE``.
        """
        seconds = check_throttle(seconds)
        self.limits.throttle(changed_tenant(partition_key), seconds)
        _announce_pause()

    async def athrottle(self, seconds: Duration | str, partition_key: Key = ALL_TENANTS) -> None:
        """Asynchronous version of :meth:`throttle`."""
        await sync_to_async(self.throttle)(seconds, partition_key)

    def set_partition(
        self,
        partition_key: Key,
        *,
        share: float | Decimal | Unset | None = UNSET,
        limit: int | Unset | None = UNSET,
        rate: str | Unset | None = UNSET,
    ) -> None:
        """Set a tenant's share, concurrency limit or rate. The change also applies to waiting jobs.

        This also reads the tenant's values from the settings again.

        Args:
            partition_key: The tenant.
            share: Its share relative to other tenants. None restores the ``SHARES`` setting.
            limit: Its maximum number of running jobs. None restores ``PARTITION_LIMIT``.
            rate: How often its jobs may start, such as "60/m". None restores ``PARTITION_RATE``.
        """
        if share is not None and not isinstance(share, Unset):
            share = checks.check_share(share, "share")
        if not isinstance(limit, Unset):
            limit = checks.check_limit(limit, "limit")
        new_rate = rate if isinstance(rate, Unset) else check_rate(rate, "rate")
        key = checks.check_partition_key(partition_key, "partition_key", required=False)
        self.require_celery()
        self.limits.set_partition(key, share, limit, new_rate)
        self._dispatch_waiting()

    def _dispatch_waiting(self) -> None:
        if (dispatcher := self.dispatcher) is not None:
            after_commit(self.engine.transaction_alias, dispatcher.dispatch_waiting)

    def estimate(self, partition_key: Key) -> Estimate | None:
        """Estimate when a tenant's ready and running jobs will finish, from its recent rate.

        That includes the jobs that wait for a lock. Return None if it has no such jobs, is paused,
        or has finished too few jobs recently.
        """
        key = checks.check_partition_key(partition_key, "partition_key", required=False)
        if not (tenants := self.partitions(key)):
            return None
        found, _ = forecast(self, self.engine.status(), [key], tenants)
        return found.estimate(key)

    # Jobs

    def cancel(self, ids: Key | Iterable[Key]) -> list[str]:
        """Delete waiting jobs and return the deleted ids. Running jobs are not affected."""
        wanted = checked_ids(ids)
        cancelled = unsent.cancel(self, wanted)
        with count_progress(lambda: len(cancelled)):
            cancelled.update(self.engine.cancel([one for one in wanted if one not in cancelled]))
        if merged := self.merged_into([one for one in wanted if one not in cancelled]):
            deleted = cancelled.union(self.engine.cancel(list(set(merged.values()))))
            cancelled.update(one for one in merged if merged[one] in deleted)
        self._finish_changed_batches()
        return [job_id for job_id in wanted if job_id in cancelled]

    def purge(self, partition_key: Key = ALL_TENANTS) -> int:
        """Delete all waiting jobs of the queue, or of one tenant, and return their number."""
        key = changed_tenant(partition_key)
        count = unsent.purge(self, key)
        with count_progress(lambda: count):
            count += self.engine.purge(key)
        self.locks.purged(key)
        self._finish_changed_batches()
        return count

    def purge_task(self, task: object, partition_key: Key = ALL_TENANTS) -> int:
        """Delete a task's waiting jobs, or only one tenant's, and return their number.

        See :meth:`pause_task` for ``task``.
        """
        key = changed_tenant(partition_key)
        name, count = find_task(self, task), 0
        with count_progress(lambda: count):
            for deleted in purging.purge(self, name, key):
                count += deleted
        self._finish_changed_batches()
        return count

    def run_now(self, job_id: Key) -> bool:
        """End a job's delay, snooze or wait for a retry, and return whether it had one.

        The job still waits for its lock, for pauses and limits, and for its tenant's turn. This
        uses no retry. Inside a transaction, it takes effect after the commit.
        """
        job = self.find(job_id)  # This also follows a unique job that was merged into another.
        return job is not None and bool(run_all_now(self, [job.id]))

    def stop(self, job_id: Key, *, force: bool = False) -> Literal["cancelled", "requested"] | None:
        """Cancel a waiting job, or ask a running one to stop. Return None if it is neither.

        A job that stops fails with ``JobStopped``. If it completes first, it stays completed. A
        resumable job that has yielded fails at once and keeps its steps. That returns "requested".

        Args:
            job_id: The job.
            force: Also end a running job that doesn't check, as its hard time limit would. That
                replaces its process. :meth:`explain` reports whether its worker can do so.

        Raises:
            ValidationError: The id is invalid, or the job is a running task of ``make_fair()``.
        """
        job_id = checks.check_lookup_id(job_id, "job_id")
        try:
            return self._stop(job_id, force)
        except StoreUnavailable as error:
            is_sqlite = isinstance(error.__cause__, Error) and self._database().dialect.serial
            if not (is_sqlite and (worker_id := self._worker_of(job_id))):
                raise
            advice = f"If the job hangs with SQLite's write lock, kill worker {worker_id}."
            raise StoreUnavailable(f"{str(error).rstrip('.')}. {advice}") from error

    def _stop(self, job_id: str, force: bool) -> Literal["cancelled", "requested"] | None:
        self.engine.lock_for_writing()
        if unsent.cancel(self, [job_id]) or (
            not has_yielded(self.engine.job(job_id)) and self.engine.cancel([job_id])
        ):
            self._finish_changed_batches()
            return "cancelled"
        if not self.engine.live_ids([job_id]):
            other = self.merged_into([job_id]).get(job_id, job_id)
            is_live = other != job_id and self.engine.live_ids([other])
            return self._stop(other, force) if is_live else None
        if self.holds_for:
            raise ValidationError(
                "job_id",
                "Celery is running this task. Use Celery's revoke(). If it hangs, pass "
                f"terminate=True or restart worker {self._worker_of(job_id)}.",
            )
        dispatcher = self.dispatcher if force else None
        self.source.running_jobs().stop(job_id, self._fail_yielded, force=force)
        if dispatcher is not None:
            after_commit(self.config.database, partial(dispatcher.kill, job_id))
        return "requested"

    def _worker_of(self, job_id: str) -> str:
        job = self.engine.job(job_id)
        return (job.worker_id or "") if job else ""

    def _fail_yielded(self, job: JobInfo) -> None:
        """Fail a stopped job now. If a worker has just leased it, that worker fails it instead."""
        engine, reason = self.engine, error_text.reason(JobStopped())
        if not engine.fail_ready(job.id, reason, STOPPED):
            return
        if stored_lock(job.payload):
            self.locks.removed([job.id])
        events.stopped(self, engine, job, reason)
        try:  # This process may not be a worker, which would do these regularly.
            engine.archive()
            self._finish_changed_batches()
        except StoreUnavailable as error:
            engine.on_left_undone(error)

    def requeue(
        self,
        ids: Key | Iterable[Key] | None = None,
        *,
        limit: int = 1000,
        partition_key: Key = ALL_TENANTS,
        restart: bool = False,
    ) -> Requeued:
        """Requeue failed jobs with their retry counts reset, and return a list of their ids.

        Without ``ids``, this skips stopped jobs and the members of cancelled batches. The list's
        ``skipped`` is their number. A member reopens its batch.

        Jobs keep their ids, but identical unique jobs are merged. Any other job loses its
        ``msg_id`` if a waiting or running job has the same one. If a job with the same id is
        already waiting or running, the failed job is deleted and its id is not returned. Jobs that
        another process is requeuing are skipped.

        Args:
            ids: The failed jobs to requeue. Other ids are ignored. By default, the oldest failed
                jobs are requeued.
            limit: The maximum number of jobs to requeue without ``ids``, 1 to 1,000,000.
            partition_key: Requeue only this tenant's jobs. Cannot be combined with ``ids``.
            restart: Delete the saved steps of resumable jobs, which would otherwise resume.

        Raises:
            ValidationError: An argument is invalid.
            StoreUnavailable: The database or Redis is unavailable. The exception's ``done`` is
                the number of jobs already requeued.
        """
        checks.check_integer(limit, "limit", 1, MAX_PER_REQUEUE)
        key = changed_tenant(partition_key)
        if ids is not None and key is not None:
            raise ValidationError("partition_key", "Specify either ids or partition_key, not both.")
        from vtrr_django.queues.requeue import Requeue, failed_jobs  # noqa: PLC0415 - it has models

        with Requeue(restart=restart) as requeue:
            if ids is not None:
                result = requeue.named(self, checked_ids(ids))
            else:
                rows = failed_jobs(self).filter(**({} if key is None else {"partition_key": key}))
                result = requeue.oldest(self, rows, limit)
        for batch_id in sorted(result.without_callback):
            logger.warning(no_callback_text(batch_id), extra={"queue": self.name})
        return result

    def discard(self, ids: Key | Iterable[Key]) -> list[str]:
        """Permanently delete failed jobs and return the deleted ids.

        A job that is waiting or running again stays in the queue, and its id is not returned.
        The record of its earlier failure is deleted.
        """
        return self.engine.discard(checked_ids(ids))

    def copy(self, ids: Key | Iterable[Key], *, once: Key | None = None) -> list[str]:
        """Enqueue copies of failed jobs and return the new ids. The failed jobs are kept.

        A copy has the original's task, arguments, tenant, weight and priority. Its
        ``parent_id`` is the original's id, and it has no ``msg_id`` and no saved steps.
        Transactions and unique jobs work as for any enqueue.

        Args:
            ids: The failed jobs to copy. Other ids are ignored, and so are jobs that are waiting
                or running again.
            once: An idempotency key. Copying a job again with the same key returns the first
                copy, as long as that copy is in the queue or its history.

        Raises:
            ValidationError: A failed job's data is corrupt. Nothing was enqueued.
            DuplicateJobError: A failed job has changed since it was copied with this key.
        """
        from vtrr_django.queues.requeue import copy_failed_job  # noqa: PLC0415 - it has models

        wanted = checked_ids(ids)
        self.engine.lock_for_writing()
        live = self.engine.live_ids(wanted)
        failed = self.engine.dead_letters([job_id for job_id in wanted if job_id not in live])
        copies = [
            copy_failed_job(job, fresh_id, once)
            for job, fresh_id in zip(failed, new_job_ids(len(failed)), strict=True)
        ]
        return store(self, copies, exempt=Exempt.BACKLOG | Exempt.RERUN | Exempt.SETTINGS)


def _announce_pause() -> None:
    """Notify the workers of this process, because one of their jobs may be the caller."""
    for listener in set(LISTENERS.copy().values()):
        listener.on_pause()
