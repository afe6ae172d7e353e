"""Set up each compared library on its own database, and measure the libraries in turn.

A library's code is a module in ``benchmarks.sites``, and only runs in child processes. Its jobs
report to the benchmark by appending numbers to files.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from benchmarks import databases, peers
from benchmarks.agents import Agent
from benchmarks.results import BenchmarkFailed

REPORT_EVERY = 100  # As in sites/jobs.py.

Side = TypeVar("Side")
Measurements = dict[str, float]


@dataclass(frozen=True, eq=False)
class Library:
    """One side of a comparison.

    Attributes:
        module: The name of its module in ``benchmarks.sites``.
        queues: The settings of vtrr-django's queues, without the store.
        is_peer: Whether it runs in the peers' virtual environment.
        has_broker: Whether it needs Redis as Celery's broker, whatever the store.
        settings: The rest of ``VTRR``.
        checkout: The folder with another version of vtrr-django to use.
        only_history: Whether its queues are in the broker's Redis, and the store has their history.
        database: Settings to change in its entries of ``DATABASES``.
    """

    name: str
    module: str
    queues: Mapping[str, dict[str, Any]] = field(default_factory=lambda: {"default": {}})
    is_peer: bool = False
    has_broker: bool = False
    settings: Mapping[str, Any] = field(default_factory=dict)
    checkout: str = ""
    only_history: bool = False
    database: Mapping[str, Any] = field(default_factory=dict)


class Deployment:
    """One library on its own database. ``producer`` is a process that enqueues its jobs."""

    def __init__(
        self,
        library: Library,
        store: str,
        redis_url: str | None,
        stack: contextlib.ExitStack,
        server: dict[str, Any] | None = None,
    ) -> None:
        self.logs = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="vtrr-bench-")))
        aliases = {queue.get("DATABASE", "default") for queue in library.queues.values()}
        on_redis = store == "redis" or library.only_history
        engine = {"ENGINE": "redis", "URL": redis_url} if on_redis else {}
        config = {
            "module": library.module,
            "databases": {
                name: {**stack.enter_context(databases.create(store, server)), **library.database}
                for name in aliases
            },
            "queues": {name: engine | queue for name, queue in library.queues.items()},
            "settings": library.settings,
            "checkout": library.checkout,
            "redis": redis_url,
            "logs": str(self.logs),
        }
        self._interpreter = peers.python() if library.is_peer else Path(sys.executable)
        self._environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": "benchmarks.sites.settings",
            "VTRR_BENCH": json.dumps(config),
        }
        self.producer = stack.enter_context(self.process())
        self.producer.call("migrate")

    def process(self) -> Agent:
        """Start another process like ``producer``."""
        return Agent(self._interpreter, self._environment)

    @contextlib.contextmanager
    def worker(self, count: int = 1, port: int | None = None, **options: Any) -> Iterator[Agent]:
        """Run new worker processes, and yield the last. Delete all jobs after they have stopped.

        With ``port``, they reach the database through a relay.
        """
        environment = self._environment | ({"VTRR_BENCH_PORT": str(port)} if port else {})
        for log in self.logs.iterdir():
            log.unlink()
        with contextlib.ExitStack() as stack:
            workers = [
                stack.enter_context(Agent(self._interpreter, environment)) for _ in range(count)
            ]
            for worker in workers:
                worker.call("gather_statistics")
            for worker in workers:
                worker.start("work", **options)
            yield workers[-1]
        self.producer.call("reset")

    def command(self, line: str) -> subprocess.Popen[bytes]:
        """Start ``python -m`` in a new process group. Its output goes to a file in ``logs``."""
        with (self.logs / "output").open("ab") as output:
            return subprocess.Popen(  # noqa: S603 - our own interpreter and arguments
                [self._interpreter, "-m", *line.split()],
                cwd=peers.ROOT,
                env=self._environment,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def reports(self, count: int, seconds: float, name: str = "times") -> list[float]:
        """Wait up to ``seconds`` for ``count`` reports from jobs. Return those that arrived."""
        deadline, log = time.monotonic() + seconds, self.logs / name
        log.touch()
        while len(lines := log.read_text().split()) < count and time.monotonic() < deadline:
            time.sleep(0.1)
        return [float(line) for line in lines]

    def all_reports(self, count: int, seconds: float = 300, name: str = "times") -> list[float]:
        """Like :meth:`reports`, but raise BenchmarkFailed if any are missing."""
        found = self.reports(count, seconds, name)
        if len(found) < count:
            raise BenchmarkFailed(f"Jobs made {len(found)} of {count} reports in {seconds:.0f} s.")
        return found


class Replay(NamedTuple):
    """The command-line options of the benchmark ``replay``."""

    trace: Path | None
    every: int
    slots: int
    speed: float


@dataclass(frozen=True)
class Bench:
    """One benchmark's store and command-line options."""

    store: str
    scale: float
    rounds: int
    only: str
    replay: Replay
    baseline: Path | None = None
    cost: str = "weight"
    redis_only: bool = False

    def size(self, full: int, step: int = 1, least: int = 1) -> int:
        """Apply ``--scale`` to a count, and round it to a multiple of ``step``."""
        return max(least, step, round(full * self.scale / step) * step)

    @contextlib.contextmanager
    def deploy_all(
        self, libraries: list[Library], sql_server: dict[str, Any] | None = None
    ) -> Iterator[dict[Library, Deployment]]:
        """Set up the libraries. Those that use Redis each get one database of a new server."""
        with contextlib.ExitStack() as stack:
            on_redis = [one for one in libraries if self.store == "redis" or one.has_broker]
            server = stack.enter_context(databases.redis_server()) if on_redis else None
            deployments = {}
            for number, library in enumerate(libraries):
                url = server.url(number) if server and library in on_redis else None
                configured = self._with_options(library)
                deployments[library] = Deployment(configured, self.store, url, stack, sql_server)
            yield deployments

    def _with_options(self, library: Library) -> Library:
        """Apply ``--cost`` and ``--redis-only``, unless the library has its own values."""
        common = {"RELIABLE_ENQUEUE": False} if self.redis_only else {}
        queues = {name: common | queue for name, queue in library.queues.items()}
        return replace(library, queues=queues, settings={"COST": self.cost, **library.settings})

    @contextlib.contextmanager
    def deploy(self, library: Library) -> Iterator[Deployment]:
        with self.deploy_all([library]) as deployments:
            yield deployments[library]

    def alternate(
        self, sides: list[Side], run: Callable[[Side], Measurements]
    ) -> dict[Side, dict[str, list[float]]]:
        """Measure each side once per round, and reverse their order in every other round."""
        runs: dict[Side, dict[str, list[float]]] = {side: defaultdict(list) for side in sides}
        for number in range(self.rounds):
            for side in reversed(sides) if number % 2 else sides:
                for what, value in run(side).items():
                    runs[side][what].append(value)
        return runs

    def measure(
        self, libraries: list[Library], run: Callable[[Deployment], Measurements]
    ) -> dict[Library, dict[str, list[float]]]:
        """Set up the libraries and alternate between them."""
        with self.deploy_all(libraries) as deployments:
            return self.alternate(libraries, lambda library: run(deployments[library]))


def per_second(times: list[float], jobs_per_report: int = REPORT_EVERY) -> float:
    """Return the rate between the first and the last report, which excludes the worker's start."""
    return (len(times) - 1) * jobs_per_report / (max(times) - min(times))
