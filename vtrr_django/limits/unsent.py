"""Count backlogs and find duplicates. With ``RELIABLE_ENQUEUE``, this also works without Redis."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.limits.availability import call_briefly, guard
from vtrr_django.unique.drafts import duplicates

if TYPE_CHECKING:
    from vtrr_django.engines.shared.unsent import UnsentRows


def is_reliable(engine: Engine) -> bool:
    """Return whether enqueues save unsent jobs. A queue in the database doesn't need them."""
    return engine.config.reliable_enqueue and engine.transaction_alias is None


def unsent_rows(engine: Engine) -> UnsentRows:
    """Return the rows of a queue's unsent jobs."""
    from vtrr_django.engines.shared.unsent import UnsentRows  # noqa: PLC0415 - it imports models

    return UnsentRows(engine.name)


def has_key(job: NewJob) -> bool:
    """Return whether a job can be the duplicate of another."""
    return job.given_id or job.msg_id is not None


def _has_own_key(job: NewJob) -> bool:
    """Return whether the caller chose the id or ``msg_id``, which an existing job may have."""
    return job.given_id or (job.msg_id is not None and not is_unique(job.msg_id))


def count_stored(engine: Engine, count: Callable[[], dict[str, int]]) -> dict[str, int]:
    """Count the jobs in Redis with ``count``, without waiting for one that is known to be down."""
    store = unsent_rows(engine).store
    with guard(engine):
        # While a transaction waits for a Redis that hangs, SQLite lets no other one write.
        if store.dialect.serial and store.in_transaction:
            return call_briefly(engine, count)
        return count()


def count_unsent(engine: Engine, keys: Sequence[str]) -> dict[str, int]:
    """Count each tenant's unsent jobs, including those of the caller's transaction."""
    rows = unsent_rows(engine)
    rows.store.lock_for_writing()
    return dict.fromkeys(keys, 0) | rows.count(keys)


def unsent_duplicates(
    engine: Engine, jobs: Sequence[NewJob], wanted: Callable[[NewJob], bool] = _has_own_key
) -> list[str | None]:
    """Return the id of the unsent job that has each ``wanted`` job's id or ``msg_id``, or None.

    Raises:
        DuplicateJobError: A different job has one of the ids.
    """
    if not (keyed := list(filter(wanted, jobs))):
        return [None] * len(jobs)
    rows = unsent_rows(engine)
    rows.store.lock_for_writing()
    found = iter(rows.matches(keyed))
    return [next(found) if wanted(job) else None for job in jobs]


def known_ids(engine: Engine, jobs: Sequence[NewJob]) -> list[str | None]:
    """Return the id of each job's stored or unsent duplicate, or None.

    Raises:
        StoreUnavailable: Only Redis can tell. A unique job can do without, because it is merged
            into an identical one when it is sent.
    """
    if not is_reliable(engine):
        return duplicates(engine, jobs)
    known = unsent_duplicates(engine, jobs, has_key)  # Jobs leave the table, so it comes first.
    rest = {index: job for index, job in enumerate(jobs) if has_key(job) and not known[index]}
    if not rest:
        return known
    needs_redis = any(map(_has_own_key, rest.values()))
    try:
        with guard(engine, needed=needs_redis):
            for index, job_id in zip(rest, duplicates(engine, list(rest.values())), strict=True):
                known[index] = job_id
    except StoreUnavailable as error:
        if needs_redis:
            error.add_note("RELIABLE_ENQUEUE needs Redis to check a job's own id or msg_id.")
            raise
    return known
