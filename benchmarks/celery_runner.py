"""Compare no-op jobs on two prefork processes with plain Celery and vtrr-queue."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from types import TracebackType
from typing import Any, Self

from benchmarks.agents import Agent, cpu_seconds, environment
from benchmarks.peers import OLD, ROOT, why_no_vtrr_queue
from benchmarks.results import Bench, Result, Target, rate

PROCESSES = 2
MAX_CONCURRENCY = 8
TENANTS = 20
TIMEOUT = 120.0


@dataclass(slots=True)
class Timings:
    """The timings of one round, in seconds.

    ``cpu`` has the worker's parent, its pool and Redis. ``commands`` lists Redis calls per job.
    """

    enqueued: float = 0.0
    worked: float = 0.0
    cpu: dict[str, float] = field(default_factory=dict)
    commands: str = ""


class Side:
    """A Celery worker and its producer. ``name`` is ``plain``, ``ours`` or ``vtrr_queue``.

    The worker is suspended while other sides are measured. ``db`` is its Redis database number.
    """

    def __init__(
        self, bench: Bench, name: str, db: int, *, drain: float = 0.0, profile: bool = False
    ) -> None:
        self.name = name
        self._folder = Path(tempfile.mkdtemp(prefix="vtrr-bench-celery-"))
        url = str(bench.redis).rpartition("/")[0] + f"/{db}"
        ours = {
            "ENGINE": "redis",
            "URL": url,
            "CELERY_QUEUE": "ours",
            "MAX_CONCURRENCY": MAX_CONCURRENCY,
            "DRAIN_SECONDS": drain,
        }
        config: dict[str, Any] = {
            "vtrr": {"QUEUES": {"ours": ours}},
            "celery": {
                "broker_url": url,
                "broker_connection_retry_on_startup": True,
                "task_ignore_result": True,
            },
            "more": {"side": name, "counter": str(self._folder / "counter")},
        }
        if profile:
            config["more"]["profile"] = str(self._folder / "profile")
        databases = {"default": bench.databases.new("sqlite")}
        self._agent = Agent("celery_runner", databases, **config)
        self._agent.call("prepare")
        with (self._folder / "log").open("wb") as log:
            self._worker = subprocess.Popen(  # noqa: S603 - our own interpreter and module
                [
                    *(sys.executable, "-m", "celery", "-A", "benchmarks.sites.celery_runner"),
                    *("worker", "--concurrency", str(PROCESSES), "--queues", name),
                    *("--loglevel", "WARNING", "--without-gossip", "--without-mingle"),
                    *("--hostname", f"{name}-{drain:g}@benchmark"),
                ],
                cwd=ROOT,
                env=environment("celery_runner", databases, **config),
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._worker.pid, signal.SIGKILL)
        self._worker.wait()
        self._agent.__exit__(kind, error, traceback)
        if error is not None:
            print((self._folder / "log").read_text()[-2000:], file=sys.stderr)
        shutil.rmtree(self._folder, ignore_errors=True)

    def run(self, jobs: int) -> Timings:
        """Enqueue jobs, then resume the worker until they have run."""
        spent = Timings()
        started = time.perf_counter()
        self._agent.call("fill", n=jobs, tenants=TENANTS)
        spent.enqueued = time.perf_counter() - started
        before = self._cpu()
        started_at = time.time()
        os.killpg(self._worker.pid, signal.SIGCONT)
        try:
            spent.worked = self._agent.call("wait", n=jobs, timeout=TIMEOUT) - started_at
        finally:
            os.killpg(self._worker.pid, signal.SIGSTOP)
        spent.cpu = {name: used - before[name] for name, used in self._cpu().items()}
        spent.commands = self._agent.call("commands", n=jobs)
        return spent

    def _cpu(self) -> dict[str, float]:
        parent = self._worker.pid
        try:
            children = Path(f"/proc/{parent}/task/{parent}/children").read_text()
        except OSError:  # not Linux
            return {}
        return {
            "parent": cpu_seconds(parent),
            "pool": sum(cpu_seconds(int(child)) for child in children.split()),
            "Redis": cpu_seconds(self._agent.call("server_pid")),
        }

    def profile(self, jobs: int) -> str:
        """Run jobs, stop the worker and return its pool's profile."""
        self.run(jobs)
        os.killpg(self._worker.pid, signal.SIGCONT)
        self._worker.terminate()
        self._worker.wait(TIMEOUT)
        return str(self._agent.call("read_profile", n=jobs))


def measure(bench: Bench) -> Iterator[Result]:
    """Measure no-op jobs from the first enqueue until the last job finishes.

    Jobs are enqueued while the worker is suspended. Plain Celery sends them one at a time. The
    others use one call for each of 20 tenants.
    """
    jobs = 500 if bench.quick else 2000
    why_not = why_no_vtrr_queue()
    if why_not is not None:
        print(f"Skipping {OLD}: {why_not}")
    with contextlib.ExitStack() as stack:
        sides = {
            label: stack.enter_context(Side(bench, name, db, drain=drain))
            for db, (label, name, drain) in enumerate(
                [
                    ("plain", "plain", 0.0),
                    ("ours", "ours", 0.0),
                    ("drain", "ours", 1.0),
                    ("theirs", "vtrr_queue", 0.0),
                ]
            )
            if name != "vtrr_queue" or why_not is None
        }
        for side in sides.values():
            side.run(100)  # warm up
        rounds: list[dict[str, Timings]] = []
        for number in bench.rounds(90, most=7):
            turn = list(sides) if number % 2 else list(reversed(sides))
            rounds.append({label: sides[label].run(jobs) for label in turn})
    yield from _results(bench.kind, jobs, rounds)


def _results(kind: str, jobs: int, rounds: list[dict[str, Timings]]) -> Iterator[Result]:
    names = {"ours": "vtrr-django", "drain": "DRAIN_SECONDS=1", "theirs": OLD}
    targets = {"ours": Target(bound=1.2), "drain": Target(bound=3)}
    for label in [name for name in names if name in rounds[0]]:
        total = {
            side: [timings[side].enqueued + timings[side].worked for timings in rounds]
            for side in (label, "plain")
        }
        worked = {side: [timings[side].worked for timings in rounds] for side in (label, "plain")}
        for what, spent, target in (
            ("end to end", total, targets.get(label)),
            ("the worker alone", worked, None),
        ):
            yield Result(
                database=kind,
                what=f"{jobs:,} no-op jobs, Celery, {names[label]}: {what}",
                ours=rate(jobs / median(spent[label])),
                other=f"plain Celery {rate(jobs / median(spent['plain']))}",
                ratios=[of / to for to, of in zip(spent[label], spent["plain"], strict=True)],
                target=target,
                profile="profile_celery" if label == "ours" and target else None,
            )
    for label in rounds[0]:
        cpu = {
            name: 1e6 * median(timings[label].cpu[name] for timings in rounds) / jobs
            for name in rounds[0][label].cpu
        }
        usage = ", ".join(f"{name} {used:,.0f}" for name, used in cpu.items())
        print(f"  {names.get(label, 'plain Celery')}: CPU us per job: {usage}")
        print(f"    {rounds[-1][label].commands}")


def profile(bench: Bench) -> str:
    """Profile the pool's processes without ``DRAIN_SECONDS``."""
    with Side(bench, "ours", 0, profile=True) as side:
        side.run(100)
        return side.profile(1000)
