"""The neighbors whose jobs crash, exhaust memory or hang in C. This needs Linux.

A worker with four slots is started from the command line after all jobs have been enqueued. Times
count from the start of the first job. The benchmark acts as the kernel's out-of-memory killer.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from benchmarks.agents import resident_megabytes
from benchmarks.harness import Bench, Deployment, Library
from benchmarks.results import Result
from benchmarks.workers import CELERY

FAULTS = ("crash", "memory", "hang")
JOBS, BAD_JOBS, TIME_LIMIT, MAX_MEGABYTES = 1000, 5, 1, 300
LEASE_SECONDS, CAP_SECONDS = 60, 150

THREADS, PROCESSES = Library("--concurrency 4", "tasks"), Library("--processes 4", "tasks")
COMMANDS = {
    THREADS: "django vtrr_worker --concurrency 4",
    PROCESSES: "django vtrr_worker --processes 4",
    CELERY: "celery --app benchmarks.sites.celery worker --pool prefork --concurrency 4",
}


class Event(NamedTuple):
    """A line written by ``jobs.record()``. ``value`` is a job's number or a program's pid."""

    at: float
    pid: int
    value: int


class Trial:
    """One run of a worker, and what happened in it."""

    def __init__(self, bench: Bench, deployment: Deployment, command: str, fault: str) -> None:
        self.jobs = bench.size(JOBS, step=10)
        self.events: dict[str, list[Event]] = defaultdict(list)
        self.ended: dict[int, float] = {}
        call, bad_jobs = deployment.producer.call, bench.size(BAD_JOBS) if fault else 0
        call("enqueue_in_turns", n=self.jobs, fault=fault, bad_jobs=bad_jobs)
        self._log = deployment.logs / "events"
        self._log.write_text("")
        self._offset = 0
        with deployment.command(command) as worker:
            try:
                deadline, next_query = time.monotonic() + CAP_SECONDS, 0.0
                while worker.poll() is None and (now := time.monotonic()) < deadline:
                    self._watch(worker.pid)
                    if now > next_query and len(self.finished()) == self.jobs:
                        if not call("live_jobs") and len(call("failures")) >= bad_jobs:
                            break
                        next_query = now + 0.5
                    time.sleep(0.02)
                self._watch(worker.pid)
                self.status, self.stopped_at = worker.poll(), time.time()
            finally:
                _stop(worker, [event.value for event in self.events["program"]], self.ended)
        self.failures: list[list[str]] = call("failures")
        call("reset")
        self.started_at = min(event.at for event in self.events["start"] + self.events["bad"])

    def _watch(self, worker: int) -> None:
        """Read new events, note which processes have ended, and kill those that are too large."""
        with self._log.open("rb") as log:
            log.seek(self._offset)
            for line in log.read().split(b"\n")[:-1]:
                self._offset += len(line) + 1
                name, *values = json.loads(line)
                self.events[name].append(Event(*values))
        pids = {event.pid for event in self.events["bad"]}
        for pid in (pids | {event.value for event in self.events["program"]}) - self.ended.keys():
            if not _is_running(pid):
                self.ended[pid] = time.time()
        for pid in pids - self.ended.keys():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just ended.
                if resident_megabytes(pid) > MAX_MEGABYTES and pid in _family(worker):
                    os.kill(pid, signal.SIGKILL)

    def finished(self) -> dict[int, float]:
        """Return when each of the other tenants' jobs last finished."""
        return {event.value: event.at for event in self.events["end"]}

    def duration(self) -> str:
        """Describe how long the other tenants' jobs took."""
        if len(finished := self.finished()) == self.jobs:
            return f"{max(finished.values()) - self.started_at:.1f} s"
        why = "stopped" if self.status is None else f"exit status {self.status}"
        return f"only {len(finished)}; {why} after {self.stopped_at - self.started_at:.1f} s"

    def rows(self) -> dict[str, str]:
        """Describe the effects on the other tenants and on the bad jobs."""
        starts = Counter(event.value for event in self.events["start"])
        in_time = sum(at < self.started_at + LEASE_SECONDS for at in self.finished().values())
        reasons = Counter(reason for tenant, reason in self.failures if tenant == "bad")
        return {
            "other jobs that failed": str(len(self.failures) - reasons.total()),
            "other jobs not done before a lease could expire": str(self.jobs - in_time),
            "other jobs that ran more than once": str(sum(n > 1 for n in starts.values())),
            "time for all other jobs": self.duration(),
            "bad jobs that failed": f"{reasons.total()} after {len(self.events['bad'])} runs",
            "most common reason": max(reasons, key=reasons.__getitem__, default="")[:100],
        }

    def hang_rows(self) -> dict[str, str]:
        """Describe the longest times from a process's first time limit to its effects."""
        limits = {event.pid: event.at + TIME_LIMIT for event in reversed(self.events["bad"])}
        starts = sorted(event.at for event in self.events["start"])
        last = starts[-1] if len(self.finished()) == self.jobs else self.stopped_at
        delays = {
            "end of the process": [(at, self.ended.get(pid)) for pid, at in limits.items()],
            "end of its program": [
                (limits[event.pid], self.ended.get(event.value)) for event in self.events["program"]
            ],
            "next start of another job": [
                (at, next((start for start in starts if start > at), None))
                for at in limits.values()
                if at < last
            ],
        }
        return {f"from the limit to the {what}": _longest(pairs) for what, pairs in delays.items()}


def _longest(intervals: list[tuple[float, float | None]]) -> str:
    seconds = [end - start for start, end in intervals if end is not None]
    if missing := len(intervals) - len(seconds):
        return f"not during the run, in {missing} of {len(intervals)} cases"
    return f"{max(seconds):.2f} s" if seconds else "no cases"


def _is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def _family(pid: int) -> list[int]:
    """Return a process and its descendants."""
    children = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just ended.
        for path in Path(f"/proc/{pid}/task").glob("*/children"):
            children += path.read_text().split()
    return [pid, *(descendant for child in children for descendant in _family(int(child)))]


def _stop(worker: subprocess.Popen[bytes], programs: list[int], ended: dict[int, float]) -> None:
    """Stop a worker even if it hangs, and the programs that its jobs left behind."""
    pids = [pid for pid in programs if pid not in ended]
    worker.terminate()
    try:
        worker.wait(5)
    except subprocess.TimeoutExpired:
        pids += _family(worker.pid)
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def measure(bench: Bench, fault: str) -> Iterator[Result]:
    """Run the jobs without and with the bad tenant. On Redis, do the same with Celery."""
    libraries = [library for library in COMMANDS if library != CELERY or bench.store == "redis"]
    columns = {}
    with bench.deploy_all(libraries) as deployments:
        for library, deployment in deployments.items():
            alone = Trial(bench, deployment, COMMANDS[library], "")
            trial = Trial(bench, deployment, COMMANDS[library], fault)
            rows = {"time without the bad tenant": alone.duration()} | trial.rows()
            columns[library] = rows | (trial.hang_rows() if fault == "hang" else {})
    for side in (THREADS, PROCESSES):
        for what, ours in columns[side].items():
            other = f"Celery {columns[CELERY][what]}" if CELERY in libraries else ""
            yield Result(f"{fault}, {side.name}: {what}", ours, other)
