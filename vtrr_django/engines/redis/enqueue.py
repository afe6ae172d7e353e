"""Enqueue jobs and detect duplicates. Calls too large for one script go through ``bulk``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import MatchedId, NewJob, check_same_job
from vtrr_django.domain.job.msg_ids import duplicate_keys, identity, with_free_key
from vtrr_django.domain.job.receipts import is_saved
from vtrr_django.engines.redis import codec
from vtrr_django.engines.redis.bulk import MAX_ATTEMPTS, BulkEnqueuer
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.outbox import Outbox
from vtrr_django.engines.shared.duplicates import with_unique_msg_ids
from vtrr_django.exceptions import StoreUnavailable


class Enqueuer:
    """Stores a queue's new and requeued jobs. ``rerun`` lets jobs reuse finished jobs' ids."""

    def __init__(self, commands: Commands, outbox: Outbox, *, rerun: bool) -> None:
        self._commands = commands
        self._outbox = outbox
        self._rerun = rerun
        self.bulk = BulkEnqueuer(commands, outbox, rerun=rerun)

    def enqueue(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[str]:
        if len(jobs) == 1 and codec.is_plain(jobs[0]):
            [job] = jobs
            share = shares.get(job.partition_key)
            self._commands.run("enqueue_one", *codec.encode_plain(job, share))
            return [job.id]
        keyed = {i: job for i, job in enumerate(jobs) if job.given_id or job.msg_id is not None}
        if not keyed:
            return self._store(jobs, shares)
        known, taken = self._find(jobs, rerun=self._rerun)
        repeats = _repeats({i: job for i, job in keyed.items() if known[i] is None})
        ids = [_matched(job_id, job) for job_id, job in zip(known, jobs, strict=True)]
        new = {
            i: with_free_key(job, taken)
            for i, job in enumerate(jobs)
            if known[i] is None and i not in repeats
        }
        for i, job_id in zip(new, self._store(list(new.values()), shares), strict=True):
            ids[i] = job_id
        for i, first in _repeats(keyed).items():
            ids[i] = ids[first]
        return ids

    def known(self, jobs: Sequence[NewJob], *, rerun: bool = False) -> list[str | None]:
        """Return each job's duplicate's id, or None. With ``rerun``, finished ids don't count."""
        return self._find(jobs, rerun=rerun)[0]

    def _find(self, jobs: Sequence[NewJob], *, rerun: bool) -> tuple[list[str | None], set[str]]:
        """Like :meth:`known`, but also return the keys that other tenants' jobs have."""
        known: list[str | None] = [None] * len(jobs)  # Jobs leave Redis, so it is read first.
        lookups = []
        for i, job in enumerate(jobs):
            if job.given_id:
                lookups.append((i, f"i{job.id}"))
            lookups += [(i, f"m{key}") for key in duplicate_keys(job)]
        ended, taken = {}, set()
        for chunk in chunked(lookups, codec.CHUNK_JOBS):
            reply = self._find_jobs([key for _, key in chunk])
            for match in codec.decode_matches(reply):
                i, key = chunk[match.position]
                if match.live and key.startswith("m") and not _is_own(match, key[1:], jobs[i]):
                    taken.add(key[1:])
                elif match.live:
                    known[i] = known[i] or match.checked_id(jobs[i])
                # After a rerun, an id and a msg_id can point to different outbox entries.
                elif not rerun or key.startswith("m"):
                    ended[match.job_id] = match.value
        rest = {i: jobs[i] for i, _ in lookups if known[i] is None}
        existing = self._outbox.existing(list(rest.values()), ended, rerun=rerun)
        for i, job in rest.items():
            known[i] = existing.match(job)
        return known, taken | existing.keys

    def _find_jobs(self, keys: Sequence[str]) -> Any:
        """Verify Redis if it has a match, which may be a job that an old snapshot brought back."""
        found = self._commands.run_once("find_jobs", *keys, guarded=False)
        if found and self._commands.is_guarded:
            return self._commands.run("find_jobs", *keys)
        return found

    def _store(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[str]:
        packable = codec.is_packable(jobs)
        chunks = list(codec.chunks(jobs, packable))
        if len(chunks) > 1 and is_saved(jobs[0].receipt):  # Maintenance sends any that remain.
            return [job_id for chunk in chunks for job_id in self._store(chunk, shares)]
        if len(chunks) > 1 and packable and jobs[0].receipt:  # Staged blocks have no receipts.
            packable, chunks = False, list(codec.chunks(jobs, False))
        if len(chunks) > 1:
            results = zip(chunks, self.bulk.store(chunks, shares, packable), strict=True)
            return [job_id for chunk, matches in results for job_id in self._ids(chunk, matches)]
        if packable and (self.bulk.append(jobs, shares) or not jobs[0].receipt):
            return [job.id for job in jobs]
        return self._store_chunk(jobs, codec.encode_shares(shares))

    def _store_chunk(self, jobs: Sequence[NewJob], shares: str) -> list[str]:
        """Store jobs with one script, and retry without those that turn out to exist."""
        known: dict[int, str] = {}
        pruned: set[str] = set()
        for _ in range(MAX_ATTEMPTS):
            new = [i for i in range(len(jobs)) if i not in known]
            matches = self._insert([jobs[i] for i in new], shares, pruned, rerun=self._rerun)
            if not matches:
                return [_matched(known.get(i), job) for i, job in enumerate(jobs)]
            ended = {}
            for match in matches:
                i = new[match.position]
                if match.live:
                    known[i] = match.checked_id(jobs[i])
                else:
                    ended[i] = match
            times = {match.job_id: match.value for match in ended.values()}
            existing = self._outbox.existing([jobs[i] for i in ended], times, rerun=self._rerun)
            for i, match in ended.items():
                if (job_id := existing.match(jobs[i])) is None:
                    pruned.add(match.job_id)
                else:
                    known[i] = job_id
        raise StoreUnavailable(
            f"Could not enqueue on queue {self._commands.queue!r} after {MAX_ATTEMPTS} attempts "
            "because jobs with the same id or msg_id kept changing. Nothing was stored. Try again."
        )

    def _insert(
        self, jobs: Sequence[NewJob], shares: str, ignored: set[str], *, rerun: bool = False
    ) -> list[codec.Match]:
        """Store all jobs, or none and return duplicates, except finished jobs in ``ignored``."""
        if not jobs:
            return []
        args = codec.encode_jobs(jobs), shares, codec.encode_ids(ignored), int(rerun)
        return codec.decode_matches(self._commands.run("enqueue", *args))

    def _ids(self, chunk: Sequence[NewJob], matches: list[codec.Match] | None) -> list[str]:
        """Return the ids for a stored chunk, using the existing job's id for each duplicate."""
        ids = [job.id for job in chunk]
        conflicts = {match.position: match.job_id for match in matches or ()}
        # If another process stored the chunk, any of its jobs may have been a duplicate.
        uncertain = list(range(len(chunk)) if matches is None else conflicts)
        known = self.known([chunk[i] for i in uncertain], rerun=self._rerun)
        for i, job_id in zip(uncertain, known, strict=True):
            ids[i] = job_id or conflicts.get(i, ids[i])
        return ids

    def requeue(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[NewJob]:
        """Store failed jobs as ready jobs. Return those that were not already live."""
        encoded = codec.encode_shares(shares)
        return [job for chunk in codec.chunks(jobs) for job in self._requeue_chunk(chunk, encoded)]

    def _requeue_chunk(self, jobs: list[NewJob], shares: str) -> list[NewJob]:
        ignored = {job.id for job in jobs}
        taken: set[str] = set()
        while matches := self._insert(with_unique_msg_ids(jobs, taken), shares, ignored):
            live = set()
            for match in matches:
                job = jobs[match.position]
                if match.job_id == job.id:
                    live.add(job.id)
                elif match.live:
                    taken.add(str(job.msg_id))
                else:  # A msg_id only has to be unique among live jobs.
                    ignored.add(match.job_id)
            # A later job that shared a msg_id with one of these gets it back in the next round.
            jobs = [job for job in jobs if job.id not in live]
        return jobs


def _matched(known: str | None, job: NewJob) -> str:
    """Return a job's id or its duplicate's. If those are equal, the type tells them apart."""
    if known == job.id and job.receipt:
        return MatchedId(job.id)
    return known or job.id


def _is_own(match: codec.Match, key: str, job: NewJob) -> bool:
    """Return whether ``job`` repeats the live job that has one of its ``duplicate_keys()``."""
    return identity(match.partition_key, key) == identity(job.partition_key, str(job.msg_id))


def _repeats(jobs: Mapping[int, NewJob]) -> dict[int, int]:
    """Map the position of each job that repeats an id or msg_id to the first job's position."""
    by_id: dict[str, int] = {}
    by_msg_id: dict[str, int] = {}
    repeats = {}
    for i, job in jobs.items():
        same_id = by_id.setdefault(job.id, i) if job.given_id else i
        same_msg_id = i if job.msg_id is None else by_msg_id.setdefault(job.msg_id, i)
        if same_id != i:
            first = jobs[same_id]
            check_same_job(job, first.partition_key, first.task_name, first.payload)
            repeats[i] = same_id
        elif same_msg_id != i:
            repeats[i] = same_msg_id
    return repeats
