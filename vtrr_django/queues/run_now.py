"""End the delay of a waiting job. It then takes its turn like any job that has become due."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import JobInfo, Outcome, OutcomeKind
from vtrr_django.domain.job.explanation import Reason
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.states import State
from vtrr_django.exceptions import ConfigurationError, count_progress
from vtrr_django.queues.explain import job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.inspect import InspectMixin, checked_ids

RETRY_MARK: Final = "-retry"
"""Ends the token of a lease that is only kept for a Celery retry message."""


def run_all_now(
    queue: InspectMixin,
    ids: Iterable[str],
    condition: Callable[[JobInfo], bool] = lambda job: True,
) -> list[str]:
    """Implement ``Queue.run_now()`` for several jobs. Return the ids of those that had a delay.

    ``condition`` is checked just before each job's delay is ended.
    """
    if not queue.engine.has_locks:
        raise ConfigurationError(f"The ENGINE of queue {queue.name!r} doesn't support run_now().")
    wanted, snapshot = checked_ids(ids), Snapshot(queue)
    done: list[str] = []
    with count_progress(lambda: len(done)):
        for job_id in wanted:
            job = queue.job(job_id)
            if job is not None and condition(job) and _run_now(snapshot, job):
                done.append(job_id)
    return done


def _run_now(snapshot: Snapshot, job: JobInfo) -> bool:
    queue = snapshot.queue
    dispatcher = queue.dispatcher  # Fail before the first write if Celery is missing.
    if job.state is State.LEASED:
        tokens = tokens_of_retry_messages(queue, [job.id])
        make_ready = partial(end_retry_messages, queue, tokens) if tokens else None
    else:
        is_delayed = has_delay(job_reasons.obstacles(snapshot, job))
        make_ready = partial(_end_delay, queue, job) if is_delayed else None
    if make_ready is None:
        return False
    is_done = True  # In a transaction, the result is only known after the commit.

    def apply() -> None:
        nonlocal is_done
        is_done = make_ready()
        if is_done and dispatcher is not None:
            after_commit(queue.engine.transaction_alias, partial(dispatcher.dispatch, 1))

    queue.locks.after_commit(apply)
    return is_done


def has_delay(reasons: Iterable[Reason]) -> bool:
    """Return whether a job is waiting for a delay that ``run_now()`` can end."""
    return any(reason.code in ("delayed", "snoozed", "retry") for reason in reasons)


def _end_delay(queue: InspectMixin, job: JobInfo) -> bool:
    if stored_lock(job.payload):
        queue.locks.make_due(job.id)
    return bool(queue.engine.reschedule([job.id], 0.0))


def tokens_of_retry_messages(queue: InspectMixin, ids: Sequence[str]) -> dict[str, str]:
    """Return the tokens of those jobs that only keep their leases for delayed Celery messages.

    A token is read before its job, because the message replaces it when it starts the job.
    """
    snapshot = Snapshot(queue)

    def is_waiting(job_id: str, token: str) -> bool:
        if token.endswith(RETRY_MARK):
            return True
        job = queue.job(job_id)  # A retry that 0.6.0 has sent only shows in the statistics.
        return job is not None and has_delay(job_reasons.lease(snapshot, job))

    tokens = queue.engine.lease_tokens(ids)
    return {job_id: token for job_id, token in tokens.items() if is_waiting(job_id, token)}


def end_retry_messages(queue: InspectMixin, tokens: Mapping[str, str], delay: float = 0.0) -> bool:
    """Let jobs wait in the queue instead of for their Celery messages, which workers then drop."""
    retries = [
        Outcome(kind=OutcomeKind.RETRY, job_id=job_id, token=token, delay=delay, runtime=0.0)
        for job_id, token in tokens.items()
    ]
    return all(queue.engine.finish(retries))
