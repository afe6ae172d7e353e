"""End the delay of a waiting job. It then takes its turn like any job that has become due."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import compress
from typing import Final

from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import JobInfo, Outcome, OutcomeKind
from vtrr_django.domain.job.explanation import Reason
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.states import State
from vtrr_django.exceptions import count_progress
from vtrr_django.queues.explain import job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.inspect import InspectMixin, checked_ids

RETRY_MARK: Final = "-retry"
"""Ends the token of a lease that is only kept for a Celery retry message."""

_CHUNK_SIZE: Final = 100


def run_all_now(
    queue: InspectMixin,
    ids: Iterable[str],
    condition: Callable[[JobInfo], bool] = lambda job: True,
) -> list[str]:
    """Implement ``Queue.run_now()`` for several jobs. Return the ids of those that had a delay.

    ``condition`` is checked just before the delays of each chunk of jobs are ended.
    """
    wanted, snapshot = checked_ids(ids), Snapshot(queue)
    done: set[str] = set()
    with count_progress(lambda: len(done)):
        for chunk in chunked(wanted, _CHUNK_SIZE):
            found = queue.engine.jobs_by_id(chunk)
            jobs = [found[one] for one in chunk if one in found and condition(found[one])]
            snapshot.load_locks(job for job in jobs if job.state is not State.LEASED)
            if delayed := {job.id: job for job in jobs if _is_delayed(snapshot, job)}:
                done.update(_make_ready(queue, delayed, partial(_end_delays, queue, delayed)))
            leased = [job.id for job in jobs if job.state is State.LEASED]
            if leased and (tokens := tokens_of_retry_messages(queue, leased)):
                done.update(_make_ready(queue, tokens, partial(_retry, queue, tokens)))
    return [job_id for job_id in wanted if job_id in done]


def _make_ready(
    queue: InspectMixin, ids: Iterable[str], change: Callable[[], list[str]]
) -> list[str]:
    """Apply a change that returns the jobs it has made ready, and send their triggers."""
    dispatcher = queue.dispatcher  # Fail before the first write if Celery is missing.
    ready = list(ids)  # In a transaction, the result is only known after the commit.

    def apply() -> None:
        nonlocal ready
        ready = change()
        if ready and dispatcher is not None:
            after_commit(queue.engine.transaction_alias, partial(dispatcher.dispatch, len(ready)))

    queue.locks.after_commit(apply)
    return ready


def _is_delayed(snapshot: Snapshot, job: JobInfo) -> bool:
    return job.state is not State.LEASED and has_delay(job_reasons.obstacles(snapshot, job))


def has_delay(reasons: Iterable[Reason]) -> bool:
    """Return whether a job is waiting for a delay that ``run_now()`` can end."""
    return any(reason.code in ("delayed", "snoozed", "retry") for reason in reasons)


def _end_delays(queue: InspectMixin, jobs: Mapping[str, JobInfo]) -> list[str]:
    for job in jobs.values():
        if stored_lock(job.payload):
            queue.locks.make_due(job.id)
    return queue.engine.reschedule(list(jobs), 0.0)


def tokens_of_retry_messages(queue: InspectMixin, ids: Sequence[str]) -> dict[str, str]:
    """Return the tokens of those jobs that only keep their leases for delayed Celery messages."""
    tokens = queue.engine.lease_tokens(ids)
    return {job_id: token for job_id, token in tokens.items() if token.endswith(RETRY_MARK)}


def end_retry_messages(queue: InspectMixin, tokens: Mapping[str, str], delay: float = 0.0) -> bool:
    """Let jobs wait in the queue instead of for their Celery messages, which workers then drop."""
    return len(_retry(queue, tokens, delay)) == len(tokens)


def _retry(queue: InspectMixin, tokens: Mapping[str, str], delay: float = 0.0) -> list[str]:
    """End leases with a retry, and return the ids of those that were not lost."""
    retries = [
        Outcome(kind=OutcomeKind.RETRY, job_id=job_id, token=token, delay=delay, runtime=0.0)
        for job_id, token in tokens.items()
    ]
    return list(compress(tokens, queue.engine.finish(retries)))
