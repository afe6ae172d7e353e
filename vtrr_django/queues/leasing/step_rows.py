"""Store the steps of resumable jobs in the database, and decide which job yields its slot."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import compress
from typing import Any, Final

from django.db.models import Exists, OuterRef, Q, QuerySet

from vtrr_django.conf import get_settings
from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.cursor import Cursor
from vtrr_django.db.deleting import CHUNK_SIZE, read_chunks
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Conflict, Store
from vtrr_django.db.worker_session import default_session
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import LeasedJob, QueueStats, Renewal
from vtrr_django.domain.job.merging import Change
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.leasing.steps_turns import Standing, Standings, next_turn
from vtrr_django.engines.shared import other_stores
from vtrr_django.engines.shared.archiving import archive_all
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import CompletedJob, FailedJob, JobStep, YieldClaim
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.unique.merging import apply
from vtrr_django.steps.records import KEYS_PREFIX, Saved, dump_saved, load_saved

_COLUMNS = ("queue", "id", "partition_key", "enqueued_at", "updated_at", "store")
_STEPS = Table(JobStep._meta.db_table, (*_COLUMNS, "name", "state"), True, key="queue, id, name")
_CLAIMS = Table(YieldClaim._meta.db_table, (*_COLUMNS, "tag"))

CLAIM_MICROSECONDS: Final = 1_000_000
"""How long a claim lasts: the time for a job to yield, and for the next job to be leased."""

KEPT_WHEN_COMPLETED: Final = timedelta(days=1)


@dataclass
class StepRows:
    """Stores the steps of one queue's resumable jobs, and decides when such a job yields."""

    queue: BaseQueue

    @property
    def _store(self) -> Store:
        return Store(self.queue.config.database)

    def outside_scope(self) -> AbstractContextManager[object]:
        """Leave the database role that ``TENANT_SCOPE`` selected, to access these rows."""
        return default_session(self._store) if get_settings().tenant_scope else nullcontext()

    def load(self, job: LeasedJob) -> dict[str, Saved]:
        return read_steps(self._store, job.queue, job.id, job.options or {})

    def load_one(self, job: LeasedJob, name: str) -> Saved | None:
        """Return what a job saved under ``name``, such as a loop's primary keys, or None."""
        rows = self._rows().filter(id=job.id, name=name).values_list("state", flat=True)
        found = self._store.with_retries(lambda: list(rows.all()))
        return load_saved(found[0]) if found else None

    def save(self, changes: Sequence[tuple[LeasedJob, Mapping[str, Saved]]]) -> set[str]:
        """Save the steps of the jobs that still have their lease, and return their tokens."""
        held, engine = self._save(changes), self.queue.engine
        if others := [change for change in changes if change[0].token not in held]:
            # After Redis has lost its data, a renewal takes a running job back.
            renewals = [Renewal(job_id=job.id, token=job.token) for job, _ in others]
            renewed = engine.renew(renewals, lease_seconds=engine.config.lease_seconds)
            if len(restored := self._save(list(compress(others, renewed)))) < sum(renewed):
                raise StoreUnavailable("A job's steps cannot be saved until Redis is restored.")
            held |= restored
        return held

    def _save(self, changes: Sequence[tuple[LeasedJob, Mapping[str, Saved]]]) -> set[str]:
        now, rows = to_microseconds(datetime.now(UTC)), {}
        for job, steps in sorted(changes, key=lambda change: change[0].id):
            columns = [job.queue, job.id, job.partition_key, to_microseconds(_began(job)), now]
            columns.append(self.queue.engine.store_id)
            rows[job.id, job.token] = [[*columns, name, dump_saved(steps[name])] for name in steps]

        def write(cursor: Cursor) -> None:
            # The rows stay locked during the check, so a job's next worker writes later.
            newest = {job_id: own for (job_id, _), own in rows.items()}
            insert_rows(cursor, [_STEPS], [row for own in newest.values() for row in own])
            if lost := rows.keys() - self.queue.engine.lease_tokens(list(newest)).items():
                for lease in lost:
                    del rows[lease]
                raise Conflict("A lease was lost.")

        if rows:
            self._store.transact(write)
        return {token for _, token in rows}

    def record_progress(self, job: LeasedJob) -> None:
        """Mark a job as having saved steps, and clear its ``expires`` and expired lease count."""
        engine = self.queue.engine
        options = {STEPS_OPTION: _began(job).isoformat(), "expires": None}

        def plan() -> list[Change]:
            found = [one for one in engine.read_jobs([job.id]) if STEPS_OPTION not in one.options]
            return [one.change(options) for one in found]

        if STEPS_OPTION not in (job.options or {}) and not apply(engine, plan):
            raise StoreUnavailable(f"Job {job.id} is locked, so its steps could not be saved.")
        if job.timeouts:
            engine.reset_timeouts(job.id, job.token)

    def standings(self, keys: Collection[str]) -> Standings:
        return self.queue.engine.standings(keys)

    def take_turn(self, job: LeasedJob, runtime: float) -> bool | None:
        """Decide whether a job must yield after running for its ``TIME_SLICE``.

        ``runtime`` is in seconds. Return True to yield to another tenant, False to run for another
        ``TIME_SLICE``, or None to check again later.
        """
        engine = self.queue.engine
        if self._is_rate_limited():
            return None  # The other tenant is not waiting for a slot.
        standings = engine.standings([job.partition_key], job)
        turn = next_turn(standings, engine.config, job.weight, runtime)
        if turn is None or (turn.rival is not None and not self.claim(turn.rival)):
            return None
        if turn.advance:
            engine.advance(job.partition_key, turn.advance)
        return turn.rival is not None

    def refund_weight(self, job: LeasedJob) -> None:
        """Charge a job that yields to another queue for one turn, instead of its whole weight."""
        engine = self.queue.engine
        if engine.config.cost != "weight" or job.weight == 1:
            return
        if (own := engine.standings([job.partition_key], job).own) is not None:
            engine.advance(job.partition_key, (1 - job.weight) / own.share)

    def next_tenant(self) -> Standing | None:
        """Return the first tenant that could start a job now, if there is one."""
        waiting = self.standings(()).waiting
        if not waiting or self._is_rate_limited() or self.queue.engine.is_at_limit():
            return None
        return waiting[0]

    def _is_rate_limited(self) -> bool:
        limiter = self.queue.limits.limiter
        return limiter is not None and limiter.add_status(QueueStats()).rate_limited

    def claim(self, rival: Standing) -> bool:
        """Record that a job yields its slot to tenant ``rival``. Return False if another does."""

        def write(cursor: Cursor) -> bool:
            now, store_id = cursor.now(), self.queue.engine.store_id
            row = [self.queue.name, rival.head_id, rival.key, now, now, store_id, rival.tag]
            renewed = cursor.run(
                f"UPDATE {_CLAIMS.name} SET updated_at = %s, tag = %s "  # noqa: S608
                "WHERE queue = %s AND id = %s AND (updated_at < %s OR tag <> %s)",
                [now, rival.tag, *row[:2], now - CLAIM_MICROSECONDS, rival.tag],
            )
            return bool(renewed or insert_rows(cursor, [_CLAIMS], [row]))

        return self._store.transact(write, durable=False)

    def _rows(self) -> QuerySet[JobStep]:
        return JobStep.objects.using(self._store.alias).filter(queue=self.queue.name)

    def delete(self, ids: Sequence[str]) -> None:
        """Delete the steps of failed jobs, unless the job is waiting or running again."""
        failed = FailedJob.objects.filter(queue=OuterRef("queue"), id=OuterRef("id"))
        for page in chunked(ids, CHUNK_SIZE):
            if ended := set(page) - self.queue.engine.live_ids(page):
                rows = self._rows().filter(id__in=ended)
                ended = self._gone(rows)
                ended.update(job_id for job_id, _ in self._jobs(rows.filter(Exists(failed))))
                self._store.with_retries(self._rows().filter(id__in=ended).delete)

    def _jobs(self, rows: QuerySet[JobStep]) -> list[other_stores.StoredId]:
        return self._store.with_retries(lambda: list(rows.values_list("id", "store").distinct()))

    def _gone(self, rows: QuerySet[JobStep]) -> set[str]:
        return other_stores.gone(self.queue.engine, self._jobs(rows))

    def prune(self) -> Iterator[None]:
        """Delete the steps of jobs that are gone, or that completed a day ago. Yield in between."""
        engine, same = self.queue.engine, {"queue": OuterRef("queue"), "id": OuterRef("id")}
        is_recent = Q(updated_at__gt=datetime.now(UTC) - KEPT_WHEN_COMPLETED)
        unused = (
            self._rows()
            .exclude(Exists(FailedJob.objects.filter(**same)))
            .exclude(is_recent & Exists(CompletedJob.objects.filter(**same)))
        )
        for chunk in read_chunks(self._store, unused, "id", "store"):
            if ended := other_stores.gone(engine, {row[1:] for row in chunk}):
                yield from archive_all(engine)
                # A job may have failed since the query, or still be in Redis's outbox.
                waiting = engine.transaction_alias is None and engine.depth().outbox
                if waiting and engine.archive(waiting) == 0:
                    return
                ended = self._gone(unused.filter(id__in=ended))
                self._store.with_retries(self._rows().filter(id__in=ended).delete)
            yield


def _began(job: LeasedJob) -> datetime:
    return _began_at(job.options or {}) or job.enqueued_at


def _began_at(options: Mapping[str, Any]) -> datetime | None:
    return datetime.fromisoformat(options[STEPS_OPTION]) if STEPS_OPTION in options else None


def read_steps(
    store: Store, queue: str, job_id: str, options: Mapping[str, Any]
) -> dict[str, Saved]:
    """Return a job's saved steps and loops, oldest first. ``options`` are from its payload."""
    if (began_at := _began_at(options)) is None:
        return {}
    rows = JobStep.objects.using(store.alias).filter(queue=queue, id=job_id)
    exact = to_microseconds(began_at)
    times = (exact, exact - exact % 1000)  # A dump from 0.3.0 or earlier has only milliseconds.
    rows = rows.filter(enqueued_at__in=times).exclude(name__startswith=KEYS_PREFIX)
    found = store.with_retries(lambda: list(rows.values_list("updated_at", "seq", "name", "state")))
    return {name: load_saved(state) for _, _, name, state in sorted(found)}
