"""Rates hold, by the store's clock, while workers in several processes are killed."""

import random
import time
from collections import defaultdict
from datetime import timedelta

import pytest

from tests.races.roles import Note, enqueue_notes
from tests.races.waiting import until
from vtrr_django import signals
from vtrr_django.domain.settings.rates import check_rate

LEASE_SECONDS = 1
TENANT_RATE, QUEUE_RATE = "20/s burst 3", "50/s burst 10"


def work(part):
    """Run a worker with two threads, and record when each job that starts was leased."""

    @part.queue.handler
    def note(message: Note):
        time.sleep(0.01)

    def record(job, **kwargs):
        leased_at = job.lease_expires_at - timedelta(seconds=LEASE_SECONDS)
        part.say("leased", job.partition_key, round(leased_at.timestamp() * 1e6))

    signals.job_started.connect(record)
    part.queue.worker(concurrency=2).run()


def most_above(times, text):
    """Return by how many jobs the fullest interval exceeds what the rate alone allows."""
    rate, times = check_rate(text, "rate"), sorted(times)
    excess, lowest = 0, float("inf")
    for count, at in enumerate(times):
        ahead = count * rate.interval - at
        lowest = min(lowest, ahead)
        excess = max(excess, ahead - lowest)
    return 1 + excess / rate.interval


@pytest.mark.extended
@pytest.mark.stores("postgres", slow=["sqlite", "mariadb", "redis"])
@pytest.mark.parametrize("kills", [2, pytest.param(20, marks=pytest.mark.slow)])
def test_no_interval_exceeds_the_burst_and_the_rate(make_queue, make_process_group, kills):
    queue = make_queue(
        RATE=QUEUE_RATE,
        PARTITION_RATE={"a": TENANT_RATE, "b": TENANT_RATE},
        SHARES={"a": 10, "b": 10},
        LEASE_SECONDS=LEASE_SECONDS,
        MAX_TIMEOUTS=None,
    )
    for key in ("a", "b", "unlimited"):
        enqueue_notes(queue, key, 100 * kills)
    group, rng = make_process_group(queue), random.Random(kills)
    workers = [group.start(f"{__name__}:work") for _ in range(4)]
    for number in range(1, kills + 1):
        until(lambda n=number: len(group.journal.said("leased")) >= 25 * n, "more jobs")
        group.kill(workers.pop(rng.randrange(4)))
        workers.append(group.start(f"{__name__}:work"))
    times = defaultdict(list)
    for key, at in group.heard("leased", 25 * kills + 10):
        times[key].append(at)
    assert sorted(times) == ["a", "b", "unlimited"]
    assert max(most_above(times[key], TENANT_RATE) for key in "ab") <= 3
    assert most_above([at for one in times.values() for at in one], QUEUE_RATE) <= 10
