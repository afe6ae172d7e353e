"""vtrr-django with jobs that only report their run times. See ``benchmarks.simulate``."""

from __future__ import annotations

import heapq

from benchmarks.sites.vtrr import no_op, queue
from vtrr_django.domain.job import LeasedJob, Renewal

ENDS, RENEWS, ARRIVES = range(3)


def simulate(jobs: list[tuple[float, str, float]], slots: int) -> list[float]:
    """Return the wait of each of a trace's jobs. Leases are renewed as often as a worker would."""
    interval = queue.config.lease_seconds / 3
    events = sorted((arrival, ARRIVES, index) for index, (arrival, _, _) in enumerate(jobs))
    running: dict[int, LeasedJob] = {}
    starts: dict[int, float] = {}
    while events:
        now, event, index = heapq.heappop(events)
        _, tenant, seconds = jobs[index]
        if event == ARRIVES:
            no_op.enqueue(partition_key=tenant, id=f"{index:09}")
        elif event == ENDS:
            queue.ack(running.pop(index), runtime=seconds)
        elif job := running.get(index):
            renewal = Renewal(job_id=job.id, token=job.token, runtime=now - starts[index])
            queue.source.renew_many([renewal])
            heapq.heappush(events, (now + interval, RENEWS, index))
        while event != RENEWS and len(running) < slots and (leased := queue.lease()):
            index = int(leased[0].id)
            running[index], starts[index] = leased[0], now
            heapq.heappush(events, (now + jobs[index][2], ENDS, index))
            heapq.heappush(events, (now + interval, RENEWS, index))
    return [starts[index] - arrival for index, (arrival, _, _) in enumerate(jobs)]
