"""The oracle keeps the promise of start-time fair queueing, and the rule's finer points."""

from __future__ import annotations

import itertools
from collections import deque

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.contract.oracle import FairQueue

# |W_f / share_f - W_g / share_g| <= (D + 1) * (c_f / share_f + c_g / share_g): W the work
# leased over any interval in which both wait, c the largest weight, D the workers.

partitions = st.lists(
    st.tuples(
        st.lists(st.integers(1, 20), min_size=5, max_size=40),
        st.sampled_from([0.25, 0.5, 1.0, 2.0, 3.0, 7.5]),
    ),
    min_size=2,
    max_size=5,
)


@given(partitions, st.integers(1, 6), st.randoms(use_true_random=False))
@settings(max_examples=3 * settings().max_examples)
def test_the_fairness_inequality_holds_over_every_interval(tenants, workers, random):
    queue = FairQueue()
    weights: dict[str, int] = {}
    for key, (jobs, share) in enumerate(tenants):
        queue.set_share(str(key), share)
        for number, weight in enumerate(jobs):
            job_id = f"{number:04}-{key}"
            weights[job_id] = weight
            queue.enqueue(job_id, str(key), weight=weight)
    running: deque[str] = deque()
    leases: list[tuple[str, int]] = []
    waiting_until: dict[str, int] = {}
    while True:
        while len(running) < workers and (job_id := queue.lease()) is not None:
            running.append(job_id)
            key = job_id.split("-")[1]
            leases.append((key, weights[job_id]))
            if not queue.ready(key):
                waiting_until[key] = len(leases)
        if not running:
            break
        index = random.randrange(len(running))
        queue.finish(running[index])
        del running[index]
    for f, g in itertools.combinations(range(len(tenants)), 2):
        both_wait = min(waiting_until[str(f)], waiting_until[str(g)])
        _check_pair(leases[:both_wait], tenants, f, g, workers)


def _check_pair(
    leases: list[tuple[str, int]],
    tenants: list[tuple[list[int], float]],
    f: int,
    g: int,
    workers: int,
) -> None:
    (jobs_f, share_f), (jobs_g, share_g) = tenants[f], tenants[g]
    bound = (workers + 1) * (max(jobs_f) / share_f + max(jobs_g) / share_g)
    gap, lowest, highest = 0.0, 0.0, 0.0
    for key, weight in leases:
        if key == str(f):
            gap += weight / share_f
        elif key == str(g):
            gap -= weight / share_g
        lowest, highest = min(lowest, gap), max(highest, gap)
    # The largest difference over any interval is the spread of the running sum.
    assert highest - lowest <= bound + 1e-9
