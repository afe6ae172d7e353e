"""Find a job in the queue, outbox or history. Jobs move in that order, so none is missed."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.attempts import read_attempts
from vtrr_django.domain.job.msg_ids import given_msg_id
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.status import JobStatus, status_of, unfinished_status
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.job_info import JobRef, decode_job
from vtrr_django.engines.redis.outbox import Outbox
from vtrr_django.engines.shared.find import find_job, is_expired
from vtrr_django.engines.shared.history import EndedJob


@dataclass
class Finder:
    """Finds a job's status in Redis or the history. It only reads, so it works in a transaction."""

    commands: Commands
    outbox: Outbox
    store: Store
    result_ttl: float | None

    def find(self, job_id: str) -> JobStatus | None:
        # Indexing every completed job would cost too much memory, so the last resort is a scan.
        return self._look_up(job_id) or self._scan(job_id) or self._look_up(job_id)

    def _look_up(self, job_id: str) -> JobStatus | None:
        queue = self.commands.queue
        first, *live = self.commands.run("job_status", job_id)
        if live:
            task, *records, attempts = live
            state = State.LEASED if text(first) == "1" else State.READY
            job = decode_job(queue, state, JobRef(job_id), task, records)
            return unfinished_status(job, read_attempts(text(attempts)))
        unarchived = self._latest(self.outbox.unarchived({job_id: text(first)}))
        return unarchived or find_job(self.store, queue, job_id, self.result_ttl)

    def _scan(self, job_id: str) -> JobStatus | None:
        return self._latest(self.outbox.scan_completed(job_id))

    def _latest(self, runs: list[EndedJob]) -> JobStatus | None:
        if not runs:
            return None
        job = max(runs, key=lambda run: run.ended_at)
        finished_at = from_microseconds(job.ended_at)
        expired = is_expired(finished_at, datetime.now(UTC), self.result_ttl)
        return status_of(
            job,
            self.commands.queue,
            "failed" if job.failure else "completed",
            priority=-job.precedence,
            msg_id=given_msg_id(job.msg_id, job.payload),
            enqueued_at=from_microseconds(job.created_at),
            worker_id=job.claimed_by,
            started_at=from_microseconds(job.claimed_at),
            finished_at=finished_at,
            result_json=None if expired else job.result,
            earlier_attempts=read_attempts(job.attempts),
            **(job.failure._asdict() if job.failure else {}),
        )
