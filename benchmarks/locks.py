"""Run jobs with locks beside Procrastinate, and beside a long backlog that waits for one lock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

from benchmarks.harness import REPORT_EVERY, Bench, Deployment, Library, Measurements, per_second
from benchmarks.results import Result, compare, rate
from benchmarks.workers import PROCRASTINATE

BESIDE, ALONE = Library("beside", "vtrr"), Library("alone", "vtrr")
CASES: dict[str, tuple[str, int, dict[str, int]]] = {
    "the same tenant's other ordered lock": ("send_ordered", 300, {}),
    "another tenant without a lock": ("send_no_ops", 5000, {"tenants": 1}),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Measure what locks cost. ``--only`` takes the name of a peer, or "held"."""
    peers = [PROCRASTINATE] if bench.store == "postgres" else []
    if bench.baseline:
        peers.append(Library("baseline", "vtrr", checkout=str(bench.baseline.resolve())))
    if peers := [peer for peer in peers if bench.only in peer.name]:
        yield from _beside_peers(bench, peers)
    if bench.only in "held":
        yield from _beside_held_jobs(bench)


def _beside_peers(bench: Bench, peers: list[Library]) -> Iterator[Result]:
    """Enqueue no-op jobs one at a time, and then run them."""
    count = bench.size(2000, step=REPORT_EVERY, least=2 * REPORT_EVERY)

    def run(deployment: Deployment) -> Measurements:
        rates = {}
        for name, locks in (("a lock for each job", count), ("one lock", 1)):
            seconds = deployment.producer.call("enqueue_with_locks", n=count, locks=locks)
            rates[f"enqueue, {name}"] = count / seconds
            # With a free slot, Procrastinate only passes on a lock at its next poll, after 5 s.
            with deployment.worker(**({"concurrency": 1} if locks == 1 else {})):
                rates[f"run, {name}"] = per_second(deployment.all_reports(count // REPORT_EVERY))
        return rates

    runs = bench.measure([ALONE, *peers], run)
    for peer in peers:
        for what, ours in runs[ALONE].items():
            yield compare(what, rate, ours, peer.name, runs[peer][what])


def _beside_held_jobs(bench: Bench) -> Iterator[Result]:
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
