"""Benchmark the admin with a large history."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.harness import Bench, Library
from benchmarks.results import Result, milliseconds

MAX_QUERIES, MAX_SECONDS = 15, 1

QUEUE = {"COMPLETED_RETENTION": None, "LEASE_SECONDS": 6 * 3600}  # Leases outlast the benchmark.
SITE = Library(
    "vtrr-django", "pages", dict.fromkeys(("uploads", "emails", "reports", "exports"), QUEUE)
)


def measure(bench: Bench) -> Iterator[Result]:
    """Open every admin page with 1,000,000 completed jobs. This needs 3 GB of disk."""
    with bench.deploy(SITE) as deployment:
        call = deployment.producer.call
        call("fill", scale=bench.scale)
        pages = call("open_pages", scale=bench.scale, rounds=bench.rounds, only=bench.only)
    for name, queries, seconds in pages:
        verdict = "MISSED THE TARGET" if queries > MAX_QUERIES or seconds > MAX_SECONDS else ""
        print(f"  {name:<60}{queries:>3} queries{milliseconds(seconds):>13}  {verdict}".rstrip())
    if pages:
        name, queries, _ = max(pages, key=lambda page: page[1])
        yield Result(f"most queries of {len(pages)} pages", str(queries), name)
        name, _, seconds = max(pages, key=lambda page: page[2])
        yield Result("slowest page", milliseconds(seconds), name)
