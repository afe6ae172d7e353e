"""Play workloads against an engine with an injected clock, so that every run is the same."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from benchmarks import traces
from benchmarks.harness import Bench, Deployment, Library
from benchmarks.replay import workload
from benchmarks.results import Result


def measure(bench: Bench) -> Iterator[Result]:
    """Print the fair order's scorecard: mixed workloads and a trace, with each COST."""
    chosen = {name: one for name, one in _workloads(bench).items() if bench.only in name}
    checkouts = ["", str(bench.baseline.resolve())] if bench.baseline else [""]
    for cost in ("runtime", "weight"):
        queues = {"default": {"COST": cost}}
        libraries = [Library(cost, "simulate", queues, checkout=one) for one in checkouts]
        with bench.deploy_all(libraries) as deployments:
            for name, arguments in chosen.items():
                ours, *baseline = (_play(one, arguments) for one in deployments.values())
                for score, value in ours.items():
                    other = f"baseline {baseline[0][score]}" if baseline else ""
                    yield Result(f'"{cost}", {name}: {score}', value, other)


def _workloads(bench: Bench) -> dict[str, dict[str, Any]]:
    """Return each workload's function in ``tests.scorecard.workloads``, and its arguments."""
    found: dict[str, dict[str, Any]] = {
        "mix": {"workload": "mix", "seconds": bench.size(900, least=10)},
        "paid": {"workload": "paid", "seconds": bench.size(400, least=10)},
        "stream": {"workload": "stream"},
        "stream of pairs": {"workload": "stream", "jobs_each": 2},
        "rush": {"workload": "rush", "seconds": bench.size(3600, least=10)},
        "upload": {"workload": "upload"},
    }
    jobs = workload(bench)
    if light := set(traces.kinds(jobs).get(traces.LIGHT, ())):
        labelled = [
            job._replace(tenant=f"{'user' if index in light else 'heavy'} {job.tenant}")
            for index, job in enumerate(jobs)
        ]
        found["trace"] = {"workload": "trace", "jobs": labelled, "slots": bench.replay.slots}
    return found


def _play(deployment: Deployment, arguments: dict[str, Any]) -> dict[str, str]:
    scores = deployment.producer.call("simulate", **arguments)
    deployment.producer.call("reset")
    return {
        name: f"{round(value, 1):,}" if value < math.inf else "past the end"
        for name, value in scores.items()
    }
