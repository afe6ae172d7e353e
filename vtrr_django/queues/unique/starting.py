"""Decide whether a leased unique job may start, so that identical jobs never overlap."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.job import Cause, JobInfo, LeasedJob, Outcome, OutcomeKind
from vtrr_django.domain.job.batch_status import BATCH_OPTION, OWNERS_OPTION
from vtrr_django.domain.job.merging import EXPIRED_OPTION, Change, StoredJob
from vtrr_django.domain.job.progress import STOP_OPTION
from vtrr_django.domain.job.unique_keys import (
    LIVE,
    RUNNING,
    WAITING,
    digest_of,
    draft_key,
    is_draft,
    is_unique,
    request_key,
    second_key,
)
from vtrr_django.engines.base import Engine
from vtrr_django.queues.unique.merging import apply, record_merged_ids, settle

MIN_WAIT, MAX_WAIT = 0.5, 30.0
"""The range of seconds to postpone a job while an identical one runs. Older jobs wait longer."""

_BUSY: Final = "The previous job with these arguments is still running."
_DRAFT: Final = "An identical job is waiting or running."

_CHANGING: Final = ("expires", BATCH_OPTION, OWNERS_OPTION, STOP_OPTION)
"""The payload options that may have changed since the job was leased."""


def start_unique(engine: Engine, job: LeasedJob) -> LeasedJob | Outcome:
    """Return the job with its current options, or a snooze if an identical job is in its way."""
    return _start_unique(engine, job) if is_unique(job.msg_id) else job


@repeatable()
def _start_unique(engine: Engine, job: LeasedJob) -> LeasedJob | Outcome:
    if is_draft(job.msg_id):
        others = engine.ids_with_prefix(draft_key(str(job.msg_id), ""))
        settle(engine, dict.fromkeys([job.id, *others], True), starting=job.id)
    return _Start(engine, job).decide()


def settle_postponed(engine: Engine, outcomes: Sequence[Outcome]) -> None:
    """Merge unique jobs into identical ones, if they were snoozed because a lease prevented it."""
    if drafts := {one.job_id: True for one in outcomes if one.cause is Cause.UNMERGED_DRAFT}:
        settle(engine, drafts)


def jobs_to_wait_for(engine: Engine, job: JobInfo) -> list[StoredJob]:
    """Return the identical jobs that would keep a waiting job from starting."""
    if not is_unique(job.msg_id):
        return []
    digest = digest_of(str(job.msg_id))
    keys = [RUNNING + digest, LIVE + digest, second_key(digest)]
    jobs = {one.id: one for one in engine.read_jobs([job.id], keys)}
    own = jobs.pop(job.id, None)
    return [one for one in jobs.values() if _comes_first(one, own)]


def _comes_first(other: StoredJob, own: StoredJob | None) -> bool:
    """Return whether an identical job is running, or will resume and began before ``own``."""
    return other.is_leased or (other.has_steps and not (own and own.has_steps))


class _Start:
    """Decides whether a leased unique job may start, or must wait for an identical job."""

    def __init__(self, engine: Engine, job: LeasedJob) -> None:
        self.engine, self.job = engine, job
        self.digest = digest = digest_of(str(job.msg_id))
        self.running, self.live = RUNNING + digest, LIVE + digest
        self.keys = [self.running, self.live, second_key(digest)]
        self.own: StoredJob | None = None
        self.has_expired = False
        self.others: dict[str | None, StoredJob] = {}

    def read(self, *more: str) -> StoredJob | None:
        """Load the job, identical jobs and ``more`` ids. Return the job, or None if it is gone."""
        jobs = self.engine.read_jobs([self.job.id, *more], self.keys)
        self.others = {job.msg_id: job for job in jobs if job.id != self.job.id}
        self.own = next((job for job in jobs if job.id == self.job.id), None)
        return self.own

    @property
    def is_busy(self) -> bool:
        """Whether the job must wait for an identical one."""
        others = [self.others[key] for key in self.others.keys() & self.keys]
        return any(_comes_first(job, self.own) for job in others)

    def decide(self) -> LeasedJob | Outcome:
        if (own := self.read()) is None or (is_draft(own.msg_id) and not own.is_closed):
            return self.postpone(Cause.UNMERGED_DRAFT)
        until_finished = request_key(str(own.msg_id)).startswith(LIVE)
        if not (until_finished or self.is_busy or own.msg_id == self.running or self._begin()):
            return self.postpone()
        if self.is_busy and self.own is not None and self.own.msg_id == self.running:
            apply(self.engine, self._give_up_key)
            return self.postpone(Cause.UNMERGED_DRAFT)
        if self.is_busy:
            return self.postpone()
        if until_finished and own.has_expired and not apply(self.engine, self._close):
            return self.postpone()
        return self.postpone() if self.own is None else self._started(self.own, until_finished)

    def take_key(self) -> bool:
        spare = f"{WAITING}{self.digest}/"
        return self.engine.take_msg_id(self.job.id, self.job.token, self.running, spare)

    def _begin(self) -> bool:
        """Give the job the ``msg_id`` that marks it as running, or return False if that fails.

        If an identical job had that ``msg_id`` and is waiting for a retry, merge it into this one.
        """
        previous = [self.others[self.running].id] if self.running in self.others else []

        def absorb() -> list[Change]:
            own = self.read(*previous)
            waiting = [job for job in self.others.values() if job.id in previous]
            waiting = [
                job for job in waiting if not (job.is_leased or job.is_closed or job.has_steps)
            ]
            if own is None or own.is_closed or not waiting:
                return []
            changes = [own.change(own.serving([waiting[0].request]), absorbs=waiting)]
            record_merged_ids(self.engine, changes, {waiting[0].id: True})
            return changes

        if not self.take_key():
            return False
        apply(self.engine, absorb)
        if previous:
            self.read()
        return True

    def _give_up_key(self) -> list[Change]:
        """Return the change that frees the job's ``msg_id``, so identical jobs don't deadlock."""
        if (own := self.read()) is None or own.msg_id != self.running:
            return []
        return [own.change(msg_id=draft_key(self.running))]

    def _close(self) -> list[Change]:
        """Return the change that flags the job if it has expired, so nothing is merged into it."""
        own = self.read()
        self.has_expired = own is not None and own.has_expired
        return [own.change({EXPIRED_OPTION: True})] if own and self.has_expired else []

    def _started(self, own: StoredJob, until_finished: bool) -> LeasedJob:
        current = {name: own.options.get(name) for name in _CHANGING}
        # Requests can still join an until_finished job, so it must not expire before it starts.
        current[EXPIRED_OPTION] = (
            self.has_expired if until_finished and current["expires"] else None
        )
        options = {**(self.job.options or {}), **current}
        kept = {name: value for name, value in options.items() if value is not None}
        return replace(self.job, msg_id=own.msg_id, options=kept or None)

    def postpone(self, cause: Cause | None = None) -> Outcome:
        age = (datetime.now(UTC) - self.job.enqueued_at).total_seconds()
        wait = min(age / 4, MAX_WAIT)
        if self.own is not None and not self.own.has_expired:
            wait = min(wait, self.own.seconds_left / 2)
        return Outcome(
            kind=OutcomeKind.SNOOZE,
            job_id=self.job.id,
            token=self.job.token,
            delay=max(MIN_WAIT, wait),
            reason=_DRAFT if cause else _BUSY,
            cause=cause,
            runtime=0.0,
            has_lock=False,  # If it had one, it gives that up first.
        )
