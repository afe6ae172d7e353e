"""Keep unique jobs correct around transactions, and when they start."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db.store import in_transaction
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.calls.unique import WAITING, is_unique, start_keys
from vtrr_django.domain.job import LeasedJob, NewJob, Outcome, OutcomeKind
from vtrr_django.engines.base import Engine

MIN_WAIT, MAX_WAIT = 0.5, 30.0
"""How long a job is postponed while the previous one is running. It grows with the job's age."""


class Commit:
    """The unique jobs that a transaction's ``on_commit`` callbacks have handled.

    A worker can start a job between two callbacks, and the second must not enqueue it again.
    """

    def __init__(self) -> None:
        self._handled: set[tuple[str, str | None]] = set()

    @classmethod
    def of(cls, connection: BaseDatabaseWrapper) -> Commit:
        """Return the object for a connection's open transaction."""
        commit: Commit | None = vars(connection).get("vtrr_commit")
        if commit is None or commit._handled:  # Only an earlier commit can have filled it.
            commit = vars(connection)["vtrr_commit"] = cls()
        return commit

    def unhandled(self, queue: str, jobs: Sequence[NewJob]) -> list[NewJob]:
        """Return the jobs, except unique ones that an earlier call has seen."""
        rest = [job for job in jobs if (queue, job.msg_id) not in self._handled]
        self._handled.update((queue, job.msg_id) for job in rest if is_unique(job.msg_id))
        return rest


def repeat_after_commit(
    engine: Engine,
    jobs: Sequence[NewJob],
    ids: Sequence[str],
    store: Callable[[Sequence[NewJob]], object],
) -> None:
    """Store duplicates after all if the existing job starts before the caller has committed."""
    unique = [job for job in jobs if is_unique(job.msg_id)]
    stored = {job.msg_id for job, job_id in zip(jobs, ids, strict=True) if job.id == job_id}

    def repeat(commit: Commit) -> None:
        merged = [job for job in commit.unhandled(engine.name, unique) if job.msg_id not in stored]
        found = zip(merged, engine.duplicates(merged), strict=True) if merged else ()
        if missing := [job for job, job_id in found if job_id is None]:
            store(missing)

    for connection in connections.all(initialized_only=True) if unique else ():
        if in_transaction(connection):
            callback = partial(repeat, Commit.of(connection))
            vars(callback)["__qualname__"] = "repeat_after_commit"  # Django logs it after an error.
            after_commit(connection.alias, callback)


def start_unique(engine: Engine, job: LeasedJob) -> LeasedJob | Outcome:
    """Return the job if it may start, or else the outcome that postpones it."""
    if job.msg_id is None or not job.msg_id.startswith(WAITING):
        return job
    running, spare = start_keys(job.msg_id)
    if engine.take_msg_id(job.id, job.token, running, spare):
        return replace(job, msg_id=running)
    age = (datetime.now(UTC) - job.enqueued_at).total_seconds()
    return Outcome(
        kind=OutcomeKind.SNOOZE,
        job_id=job.id,
        token=job.token,
        delay=min(max(MIN_WAIT, age / 4), MAX_WAIT),
        reason="The previous job with these arguments is still running.",
        runtime=0.0,
    )
