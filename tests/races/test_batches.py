"""Batches and stopping, with worker processes that are killed."""

import random
import time

import pytest

from tests.queues.batches.helpers import summary
from tests.races.waiting import until
from vtrr_django import Discard


def declare(queue, say=None):
    @queue.task(name="member")
    def member(self, number):
        say("started", number)
        self.progress(1, 2)
        time.sleep(0.01)
        if number % 20 == 0:
            raise Discard("broken")

    return member, queue.task(name="then")(lambda self, batch: say("called", batch))


def work(part):
    declare(part.queue, part.say)
    part.queue.worker(concurrency=2, poll_interval=0.05, backoff_interval=0.05).run()


@pytest.mark.extended
@pytest.mark.parametrize("retention", [0, pytest.param(1000, marks=pytest.mark.slow)])
@pytest.mark.stores("redis", slow=["sqlite", "postgres", "mariadb"])
def test_a_batch_calls_back_once_with_the_right_counts(make_queue, make_process_group, retention):
    size, kills = 1000, 20
    queue = make_queue(
        COMPLETED_RETENTION=retention, LEASE_SECONDS=1, RECLAIM_INTERVAL=0.2, MAX_TIMEOUTS=None
    )
    member, then = declare(queue)
    with queue.batch(then=then, partition_key="a") as batch:
        delays = [3600 if number % 20 == 7 else 0 for number in range(size)]
        ids = member.queue(tasks=[{"args": [n], "delay": delay} for n, delay in enumerate(delays)])
    group, chance, cancelled = make_process_group(queue), random.Random(size), ids[7::20]
    workers = [group.start(f"{__name__}:work") for _ in range(2)]
    for kill in range(kills):
        group.heard("started", (kill + 1) * size * 8 // 10 // kills)
        group.kill(workers.pop(chance.randrange(2)))
        workers.append(group.start(f"{__name__}:work"))
        assert len(queue.cancel(cancelled[kill::kills])) == len(cancelled[kill::kills])
    expected = summary(batch.id, completed=size * 9 // 10, failed=size // 20, cancelled=size // 20)
    assert group.heard("called") == [(expected,)]
    until(lambda: not queue.depth().leased, "the callback to end")
    assert (queue.finish_batches(), queue.depth().ready) == (0, 0)
    assert group.heard("called") == [(expected,)]
    assert len(queue.batch_failures(batch.id)) == size // 20
