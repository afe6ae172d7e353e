"""Start the producer and the worker of each compared library."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from benchmarks.agents import Agent, AgentFailed, environment
from benchmarks.peers import ROOT
from benchmarks.results import Bench


@dataclass(frozen=True)
class Library:
    """A module in ``benchmarks.sites.compared``. ``queue`` has vtrr-django's queue settings."""

    name: str
    module: str
    queue: dict[str, Any] = field(default_factory=dict, hash=False)


VTRR = Library("vtrr-django", "vtrr")
TUNED = Library("vtrr-django, tuned", "vtrr", {"PREFETCH": 100, "COMPLETED_RETENTION": 0})
HUEY = Library("Huey", "huey")
PROCRASTINATE = Library("Procrastinate", "procrastinate")
OX = Library("django-ox", "ox")
CELERY = Library("Celery", "celery")

_INSTALLED = ("vtrr", "neighbors", "tasks", "celery")
"""The modules that don't need the peers' environment."""


def peers_of(bench: Bench) -> list[Library]:
    """Return the installed libraries that use the benchmark's store."""
    if bench.peer is None:
        return []
    postgres = [PROCRASTINATE, OX] if sys.version_info >= (3, 12) else [PROCRASTINATE]
    return {"sqlite": [HUEY], "postgres": postgres, "redis": [HUEY, CELERY]}.get(bench.kind, [])


class Deployment:
    """One library on its own database. ``number`` selects its Redis database."""

    def __init__(self, bench: Bench, library: Library, number: int, logs: Path) -> None:
        self.logs = logs
        logs.mkdir()
        self._databases = {"default": bench.databases.new(bench.kind)}
        url = bench.redis and f"{bench.redis.rpartition('/')[0]}/{number}"
        store = {"ENGINE": "redis", "URL": url} if url else {}
        self._options: dict[str, Any] = {
            "interpreter": None if library.module in _INSTALLED else bench.peer,
            "vtrr": {"QUEUES": {"default": store | library.queue}},
            "more": {"library": library.module, "logs": str(logs), "redis": url},
        }
        self.producer = self._process()

    def _process(self) -> Agent:
        return Agent("compared.driver", self._databases, **self._options)

    @contextlib.contextmanager
    def worker(self, **options: Any) -> Iterator[Agent]:
        """Run a new worker process. Delete all jobs after it has stopped."""
        for log in self.logs.iterdir():
            log.unlink()
        with self._process() as worker:
            worker.call("gather_statistics")
            worker.start("work", **options)
            yield worker
        self.producer.call("clear")

    def command(self, line: str) -> subprocess.Popen[bytes]:
        """Start ``python -m`` with these arguments. Its output goes to a file in ``logs``."""
        env = environment("compared.driver", self._databases, **self._options)
        with (self.logs / "output").open("ab") as output:
            return subprocess.Popen(  # noqa: S603 - our own interpreter and arguments
                [sys.executable, "-m", *line.split()],
                cwd=ROOT,
                env=env,
                stdout=output,
                stderr=output,
            )

    def reports(self, count: int, seconds: float, name: str = "times") -> list[float]:
        """Wait up to ``seconds`` for ``count`` reports from jobs. Return those that arrived."""
        deadline, log = time.monotonic() + seconds, self.logs / name
        log.touch()
        while len(lines := log.read_text().split()) < count and time.monotonic() < deadline:
            time.sleep(0.1)
        return [float(line) for line in lines]

    def all_reports(self, count: int, seconds: float = 300, name: str = "times") -> list[float]:
        """Like :meth:`reports`, but raise AgentFailed if any are missing."""
        found = self.reports(count, seconds, name)
        if len(found) < count:
            raise AgentFailed(f"Jobs made {len(found)} of {count} reports in {seconds:.0f} s.")
        return found


@contextlib.contextmanager
def deployed(bench: Bench, libraries: list[Library]) -> Iterator[dict[Library, Deployment]]:
    """Set up the libraries, and stop their processes afterward."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="vtrr-bench-")))
        deployments = {}
        for number, library in enumerate(libraries):
            deployment = Deployment(bench, library, number, folder / str(number))
            stack.enter_context(deployment.producer).call("prepare")
            deployments[library] = deployment
        yield deployments
