"""Run jobs beside a long backlog that waits for one lock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

from benchmarks.harness import REPORT_EVERY, Bench, Library, Measurements, per_second
from benchmarks.results import Result, compare, rate

BESIDE, ALONE = Library("beside", "vtrr"), Library("alone", "vtrr")
CASES: dict[str, tuple[str, int, dict[str, int]]] = {
    "the same tenant's other ordered lock": ("send_ordered", 300, {}),
    "another tenant without a lock": ("send_no_ops", 5000, {"tenants": 1}),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Compare the rates of no-op jobs with and without 100,000 jobs that wait for another lock."""
    held = bench.size(100_000)
    with bench.deploy_all([BESIDE, ALONE]) as deployments, ExitStack() as stack:
        deployments[BESIDE].producer.call("send_blocked", n=held)
        for deployment in deployments.values():
            stack.enter_context(deployment.worker())

        def run(library: Library) -> Measurements:
            deployment, rates = deployments[library], {}
            for name, (send, full, options) in CASES.items():
                count = bench.size(full, step=REPORT_EVERY, least=2 * REPORT_EVERY)
                (deployment.logs / "times").write_text("")
                deployment.producer.call(send, n=count, **options)
                rates[name] = per_second(deployment.all_reports(count // REPORT_EVERY))
            return rates

        runs = bench.alternate([BESIDE, ALONE], run)
    for name in CASES:
        what = f"beside {held:,} held jobs, {name}"
        yield compare(what, rate, runs[BESIDE][name], "alone", runs[ALONE][name])
