"""Time each feature through each interface, at a usual size and at ten times that size."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from statistics import median

from benchmarks.harness import Bench, Deployment, Library, Measurements
from benchmarks.results import Result, milliseconds

JOBS, GROWTH = 1000, 10

_QUEUE = {"COMPLETED_RETENTION": None, "LEASE_SECONDS": 6 * 3600}  # Leases outlast the benchmark.
SITE = Library(
    "vtrr-django",
    "features",
    {"default": _QUEUE, "limited": {"PARTITION_BACKLOG": 10**6, "PARTITION_RATE": "600/m"}},
    settings={"SECRET": "9rTq-4mWz-Xb7k-2Lfs-Hv8d-Jn3y-Pc6g"},
)


def measure(bench: Bench) -> Iterator[Result]:
    """Call each feature from Python, commands, the admin and HTTP, with 1,000 and 10,000 jobs.

    The ratio is the time for the larger size, divided by that for the smaller.
    """
    sites = [SITE]
    if bench.baseline:
        sites.insert(0, replace(SITE, name="baseline", checkout=str(bench.baseline.resolve())))
    usual = bench.size(JOBS, step=10, least=100)
    sides = [(replace(site), size) for site in sites for size in (usual, usual * GROWTH)]
    with bench.deploy_all([site for site, _ in sides]) as deployments:
        for name in deployments[sides[0][0]].producer.call("names", only=bench.only):
            runs = bench.alternate(sides, partial(_run, deployments, name))
            for small, large in zip(sides[::2], sides[1::2], strict=True):
                times = zip(runs[large]["seconds"], runs[small]["seconds"], strict=True)
                yield Result(
                    name if small[0].name == SITE.name else f"{name} (baseline)",
                    f"{small[1]:,} jobs: {_describe(runs[small])}",
                    f"{large[1]:,} jobs: {_describe(runs[large])}",
                    [longer / shorter for longer, shorter in times],
                )


def _run(
    deployments: dict[Library, Deployment], name: str, side: tuple[Library, int]
) -> Measurements:
    site, size = side
    return dict(deployments[site].producer.call("run_case", name=name, size=size))


def _describe(runs: dict[str, list[float]]) -> str:
    text = f"{milliseconds(median(runs['seconds']))}, {median(runs['queries']):,.0f} SQL"
    return f"{text}, {trips:,.0f} Redis" if (trips := median(runs["round trips"])) else text
