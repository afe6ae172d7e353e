"""Play a workload against an engine with an injected clock, so that every run is the same."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks import traces
from benchmarks.harness import Bench, Library
from benchmarks.replay import workload
from benchmarks.results import Result


def measure(bench: Bench) -> Iterator[Result]:
    """Play a trace without workers or sleeping, and report the light tenants' waits."""
    jobs = workload(bench)
    light = traces.kinds(jobs).get(traces.LIGHT, [])
    checkouts = {"vtrr-django": ""}
    if bench.baseline:
        checkouts["baseline"] = str(bench.baseline.resolve())
    for cost in ("runtime", "weight") if light else ():
        for name, checkout in checkouts.items():
            library = Library(name, "simulate", {"default": {"COST": cost}}, checkout=checkout)
            with bench.deploy(library) as deployment:
                found = deployment.producer.call("simulate", jobs=jobs, slots=bench.replay.slots)
            waits = sorted(found[index] for index in light)
            text = f"p90 {waits[len(waits) * 9 // 10]:,.1f} s, longest {waits[-1]:,.0f} s"
            yield Result(f'{name}, "{cost}": wait of {traces.LIGHT}', text)
