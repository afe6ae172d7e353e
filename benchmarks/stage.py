"""Play jobs that sleep against real workers, on any of the runners."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from benchmarks.harness import Deployment, Library
from benchmarks.results import BenchmarkFailed
from benchmarks.traces import Job, Played

_START_SECONDS = 60


class Runner(NamedTuple):
    """A way to run jobs: its module in ``benchmarks.sites``, and its number of workers."""

    name: str
    module: str
    workers: int = 1

    def library(self, name: str, slots: int, **queue: Any) -> Library:
        """Return this runner with these settings for its queue."""
        if queue.get("RESERVE") or self.module == "vtrr_celery":
            queue["MAX_CONCURRENCY"] = slots
        if self.module == "vtrr_celery":
            queue["CELERY_QUEUE"] = "celery"
        return Library(name, self.module, {"default": queue}, has_broker=self.module != "vtrr")

    def options(self, slots: int) -> dict[str, Any]:
        """Return the arguments of each worker's ``work()``."""
        each = slots // self.workers
        return {"concurrency": each} if self.module == "vtrr" else {"pool": f"--concurrency {each}"}


WORKER = Runner("vtrr_worker", "vtrr")
PLAIN_CELERY = Runner("plain Celery", "celery")
RUNNERS = [
    WORKER,
    Runner("two workers", "vtrr", workers=2),
    Runner("triggers", "vtrr_celery"),
    Runner("make_fair()", "fair_celery"),
]


class Stage:
    """A deployment whose workers are running."""

    def __init__(self, deployment: Deployment) -> None:
        self.call = deployment.producer.call
        self._deployment = deployment

    def send(self, jobs: Sequence[Job], *, wait: bool = True) -> None:
        """Enqueue each job when it arrives, counting from now."""
        (self.call if wait else self._deployment.producer.start)("play", jobs=jobs)

    def played(self, count: int = 0, seconds: float = 0) -> list[Played]:
        """Wait for this many jobs to start, and return all that have, with their expected ends."""
        deadline, log = time.monotonic() + seconds, self._deployment.logs / "played"
        log.touch()
        while len(lines := log.read_text().splitlines()) < count:
            if time.monotonic() > deadline:
                raise BenchmarkFailed(f"Only {len(lines)} of {count} jobs started in time.")
            time.sleep(0.2)
        return [Played(*json.loads(line)) for line in lines]

    def forget(self) -> None:
        """Leave the jobs so far out of :meth:`played`."""
        (self._deployment.logs / "played").write_text("")


@contextlib.contextmanager
def stage(deployment: Deployment, runner: Runner, slots: int) -> Iterator[Stage]:
    """Start workers, and wait until each of their slots runs a job."""
    with deployment.worker(count=runner.workers, **runner.options(slots)):
        started, deadline = Stage(deployment), time.monotonic() + _START_SECONDS
        while True:
            started.send([Job(0, f"warm-up {number}", 0.5) for number in range(slots)])
            played = started.played(slots, _START_SECONDS)
            time.sleep(0.6)
            started.forget()
            if max(job.started for job in played) < min(job.ended for job in played):
                break
            if time.monotonic() > deadline:
                raise BenchmarkFailed(f"{runner.name} did not run {slots} jobs at once.")
        yield started
