"""Check the uploads to the guide's own view, and the faults that they met."""

from collections import Counter
from dataclasses import dataclass

DATABASE_OUTAGE = "database outage"
"""Uploads may only be refused from this fault until the next one."""


@dataclass
class Attempt:
    """One start of a job, in a pool process of a worker."""

    job_id: str
    pid: int
    worker: int
    ended: bool = False


class GuideLedger:
    """What the users, the jobs and cron recorded, and what the database listed."""

    def __init__(self):
        self.uploads = Counter()
        self.accepted = {}  # Maps a job's id to its file's name and digest.
        self.waiting = set()  # The accepted jobs that have never started.
        self.attempts = []
        self.retries = {}  # Maps each job that has started to the retries that it has used.
        self.ended = set()
        self.ended_by_worker = Counter()
        self.completed = set()
        self.failed = {}
        self.cron_runs = Counter()
        self._last_attempts = {}
        self._last_fault = None
        self._is_outage = self._cron_met_outage = False
        self._problems = []
        self._position = 0

    def update(self, entries):
        for entry in entries[self._position :]:
            self._update_jobs(entry)
            self._update_faults(entry)
        self._position = len(entries)

    def _update_jobs(self, entry):
        match entry.what, *entry.words:
            case "accepted", jobs, _:
                self.uploads["accepted"] += 1
                self.accepted |= jobs
                self.waiting |= jobs.keys() - self.retries.keys()
            case "refused", reason, _:
                self.uploads["refused"] += 1
                if self._last_fault != DATABASE_OUTAGE:
                    self._problems.append(f"An upload failed while the database was up: {reason}.")
            case "started", job_id, retries, worker, _:
                self.attempts.append(Attempt(job_id, entry.pid, worker))
                self._last_attempts[entry.pid] = self.attempts[-1]
                self.retries[job_id] = retries
                self.waiting.discard(job_id)
            case "ended", job_id:
                attempt = self._last_attempts[entry.pid]
                attempt.ended = True
                self.ended.add(job_id)
                self.ended_by_worker[attempt.worker] += 1
            case "history", completed, failed:
                self.completed.update(completed)
                self.failed |= failed

    def _update_faults(self, entry):
        match entry.what, *entry.words:
            case "fault", name, _:
                self._last_fault = name
                if not self.waiting:
                    self._problems.append(f"There was no backlog for this fault: {name}.")
            case "outage began", _:
                self._is_outage = self._cron_met_outage = True
            case "outage ended", _:
                self._is_outage = False
            case "cron began", _:
                self._cron_met_outage = self._is_outage
            case "cron ended", status, output:
                self.cron_runs["failed" if status else "succeeded"] += 1
                if status and not self._cron_met_outage:
                    self._problems.append(f"Cron's command failed without an outage. {output}")

    def evaluate(self, rows, left):
        """Return the columns of the results table and a list of problems."""
        problems = [*self._problems]
        problems += [f"{what} left in the queue: {count}." for what, count in left.items() if count]
        lost = 0
        for job_id, (name, digest) in self.accepted.items():
            if job_id in self.failed:
                continue
            evidence = {
                "the journal": job_id in self.ended,
                "the task's rows": rows.get(name) == digest,
                "the history": job_id in self.completed,
            }
            if missing := [place for place, is_there in evidence.items() if not is_there]:
                lost += 1
                problems.append(f"Job {job_id} is missing from {' and '.join(missing)}.")
        problems += [f"Job {job_id} failed. {reason}" for job_id, reason in self.failed.items()]

        starts = Counter(attempt.job_id for attempt in self.attempts)
        retries = self.retries.values()
        uploads, cron = self.uploads, self.cron_runs
        columns = {
            "Cron runs, succeeded / failed": f"{cron['succeeded']} / {cron['failed']}",
            "Uploads, accepted / refused": f"{uploads['accepted']:,} / {uploads['refused']:,}",
            "Accepted jobs": f"{len(self.accepted):,}",
            "Lost": f"{lost:,}",
            "Failed": f"{len(self.failed):,}",
            "Ran more than once": f"{sum(count > 1 for count in starts.values()):,}",
            "Retries, total / most of one job": f"{sum(retries):,} / {max(retries, default=0)}",
        }
        return columns, problems
