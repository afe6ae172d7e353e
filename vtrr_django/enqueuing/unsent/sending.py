"""Send the unsent jobs that their own processes have left behind. Tenants take turns."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby, takewhile
from operator import attrgetter
from typing import Final
from uuid import uuid4

from django.db import Error

from vtrr_django.db.fields import from_microseconds
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.values import pluralize
from vtrr_django.engines.shared.unsent import Candidate, Unsent, UnsentRows
from vtrr_django.enqueuing.base import BaseQueue, logger
from vtrr_django.enqueuing.insertion import Exempt, Insertion
from vtrr_django.enqueuing.unsent.completing import already_stored, complete, discard
from vtrr_django.exceptions import DataRejected, DuplicateJobError, StoreUnavailable
from vtrr_django.limits.availability import NEARLY_FULL, NO_ROOM, memory_use

CHUNK_JOBS: Final = 500
CHUNK_BYTES: Final = 256 * 1024

FEW_JOBS: Final = 50
"""If Redis is nearly full, a tenant's jobs are only sent until it has this many ready ones."""

SCHEDULED_LIMIT: Final = 0.9
"""From this memory use, its scheduled jobs count too. They may be waiting for an unsent one's lock,
but must not take the room that is left for other tenants."""

GRACE_SECONDS: Final = 2.0
"""How long periodic maintenance leaves a new job to the process that enqueued it."""

RETRY_SECONDS: Final = 1.0


class Sender:
    """Sends one queue's unsent jobs. Any number of processes can do so at once.

    A chunk has the first jobs of the next tenants in alphabetical order, and the next chunk starts
    after those tenants. Nothing is sent behind a claimed row, so each tenant's order is kept.
    """

    def __init__(self, queue: BaseQueue) -> None:
        self._queue, self._rows = queue, UnsentRows(queue.name)
        self._after: str | None = None

    def send_all(self) -> None:
        """Send all jobs for which there is room, and only log an outage."""
        try:
            self.send(math.inf, grace=0.0)
        except (StoreUnavailable, Error) as error:
            message, name = "Could not send the unsent jobs of queue %s: %s", self._queue.name
            logger.warning(message, name, error, extra={"queue": name})

    def send(self, seconds: float, grace: float = GRACE_SECONDS) -> tuple[int, float]:
        """Send jobs for about this long. Return their number, and how soon to call this again.

        Jobs that were enqueued in the last ``grace`` seconds are left to their own processes.
        """
        config, store = self._queue.config, self._rows.store
        # A transaction would see its own jobs, although it may still roll back.
        if config.database != store.alias or store.in_transaction:
            return 0, math.inf
        try:
            return self._send(seconds, grace)
        except StoreUnavailable:
            if config.reliable_enqueue:
                raise
            return 0, math.inf  # There are probably none, and other steps report the outage.

    def _send(self, seconds: float, grace: float) -> tuple[int, float]:
        deadline, total, pause = time.monotonic() + seconds, 0, math.inf
        is_idle_round = self._after is None
        while time.monotonic() < deadline:
            page = self._rows.candidates(self._after, CHUNK_JOBS, grace)
            chunk, self._after = self._choose(page)
            if count := self._send_rows(chunk):
                total, is_idle_round = total + count, False
            pause = RETRY_SECONDS if page else pause
            if self._after is None:
                if is_idle_round:
                    break
                is_idle_round, pause = True, math.inf
        else:
            pause = 0.0 if total else RETRY_SECONDS
        if total:
            name, jobs = self._queue.name, pluralize(total, "unsent job")
            logger.info("Sent %s to queue %s.", jobs, name, extra={"queue": name})
        return total, pause

    def _choose(self, page: Sequence[Candidate]) -> tuple[list[list[int]], str | None]:
        """Return each tenant's rows to send, and the last one whose turn it was, unless all had."""
        engine = self._queue.engine
        memory = memory_use(engine) if any(one.is_free for one in page) else 0.0
        if memory >= NO_ROOM:
            return [], None
        chunk: list[list[int]] = []
        size = 0
        for key, own in groupby(page, attrgetter("partition_key")):
            free = list(takewhile(attrgetter("is_free"), own))
            if free and memory >= NEARLY_FULL:
                free = free[: self._room_for(key, memory)]
            chunk.append([])
            for one in free:
                chunk[-1].append(one.seq)
                if (size := size + one.size) >= CHUNK_BYTES:
                    return chunk, key
        return chunk, page[-1].partition_key if len(page) == CHUNK_JOBS else None

    def _room_for(self, key: str, memory: float) -> int:
        """Return how many of a tenant's jobs may go to a Redis that is nearly full."""
        count = 0
        for tenant in self._queue.engine.partitions(partition_key=key):
            count += tenant.ready + (tenant.scheduled if memory >= SCHEDULED_LIMIT else 0)
        return max(0, FEW_JOBS - count)

    def _send_rows(self, chunk: Sequence[Sequence[int]]) -> int:
        """Claim these tenants' rows, send their jobs, and return their number."""
        rows, claim = self._rows, uuid4().hex
        if not (any(chunk) and (seqs := rows.claim(claim, chunk))):
            return 0
        unsent = rows.claimed(claim)
        try:
            self._send_jobs(claim, unsent)
        except (DuplicateJobError, DataRejected) as error:
            if len(seqs) > 1:  # One job must not hold back the others.
                rows.release(claim)
                return sum(self._send_rows([[seq]]) for seq in seqs)
            self._give_up(claim, unsent[0].job, error)
        except StoreUnavailable:
            with suppress(StoreUnavailable, Error):  # The claim expires instead.
                rows.release(claim)
            raise
        return len(seqs)

    def _send_jobs(self, claim: str, unsent: Sequence[Unsent]) -> None:
        now = from_microseconds(self._rows.store.now())
        jobs = [_after(one.job, (now - one.enqueued_at).total_seconds()) for one in unsent]
        insertion = Insertion(self._queue, jobs, exempt=Exempt.SETTINGS | Exempt.TASK_ENQUEUED)
        # The engine checks the ids that callers have chosen, but it trusts generated ones.
        ids = already_stored(insertion.engine, [job.id for job in jobs if not job.given_id])
        stored = {job: job.id for job in jobs if job.id in ids}
        new = insertion.without(stored)
        new.write(has_requests=True)
        complete(new, claim, unsent)
        new.announce_all(jobs, stored)

    def _give_up(self, claim: str, job: NewJob, error: Exception) -> None:
        logger.error(
            "Unsent job %s of task %s for tenant %r was deleted, because queue %s rejects it. %s",
            job.id,
            job.task_name,
            job.partition_key,
            self._queue.name,
            error,
            extra={"queue": self._queue.name, "job_id": job.id},
        )
        discard(self._queue, claim, [job.id])


def _after(job: NewJob, seconds: float) -> NewJob:
    """Shorten a job's delay by the time for which it was unsent."""
    if not job.delay:
        return job
    # A lock's request only begins to wait when a worker leases its delayed job.
    shortest = 0.001 if stored_lock(job.payload) else 0.0
    return job._replace(delay=max(shortest, job.delay - seconds))
