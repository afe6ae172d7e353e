"""While jobs keep arriving, no queue and no tenant that could start a job waits without bound."""

import itertools
import random
from collections import Counter

import pytest

from tests.combinations import combinations
from tests.contract.jobs import outcome, put
from tests.contract.stores import STORES
from tests.starvation.simulation import SimulatedWorker
from vtrr_django.domain.job import OutcomeKind

JOBS = 700
SHORTEST, LONGEST = 0.25, 1.0
SHARES = {"flood": 1, "premium": 2, "free": 0.5, "limited": 1, "returning": 1, "ordered": 1}
LIMITS = {"limited": 1}
MOST_RUNNING = LIMITS | {"ordered": 1}


class Tenants:
    """One queue's jobs. A ``stream`` of that many new tenants is always waiting.

    The jobs of "ordered" share a lock, and those of "premium" have one each.

    Attributes:
        waits: For each tenant that could start a job, whose jobs have started since it could.
        crowd: The most tenants that were waiting at once.
        unserved_since: When the queue last held a slot or had no job to start.
    """

    def __init__(self, queue, dice, stream):
        self.queue, self.dice, self.stream = queue, dice, stream
        self.seconds = dice.uniform(2 * SHORTEST, LONGEST)
        self.ready, self.running, self.waits = Counter(), Counter(), {}
        self.numbers = itertools.count()
        self.crowd = self.starts = 0
        self.unserved_since = None
        for key, share in SHARES.items():
            queue.set_partition(key, share=share, limit=LIMITS.get(key))

    def arrive(self):
        """Enqueue some jobs, and return whether there were any."""
        keys = [key for key in SHARES if self.ready[key] < 2 and self.dice.random() < 0.03]
        if self.stream is not None:
            keys += ["flood"] * (2 - self.ready["flood"])
            keys += ["ordered"] * (3 - self.ready["ordered"])
            new = sum(key not in SHARES for key in self.ready)
            keys += [f"new {next(self.numbers)}" for _ in range(self.stream - new)]
        for key in keys:
            job_id = self.dice.randbytes(8).hex()
            if lock := {"ordered": self.queue.name, "premium": job_id}.get(key):
                job = {"task": "work", "id": job_id, "partition_key": key}
                self.queue.put_all([job | {"lock": lock, "ordered": key == "ordered"}])
            else:
                put(self.queue.engine, key, id=job_id)
        self.ready.update(keys)
        return bool(keys)

    def startable(self):
        if self.queue.config.cost == "runtime":  # Tenants that hold a slot are being served.
            return self.ready.keys() - self.running.keys()
        return {key for key in self.ready if self.running[key] != MOST_RUNNING.get(key)}

    def start(self, key):
        self.crowd = max(self.crowd, len(self.ready))
        self.waits = {one: [*self.waits.get(one, ()), key] for one in self.startable() - {key}}
        for other, before in self.waits.items():
            most = self.most_rounds(other, before) * (3 * self.crowd + 20)
            assert len(before) <= most, f"Tenant {other} is starving."
        self.ready -= Counter([key])
        self.running[key] += 1
        self.starts += 1
        return self.seconds * self.dice.uniform(0.5, 1)

    def most_rounds(self, key, before):
        """Return the rounds that a tenant may wait, if jobs of these tenants went ``before`` it."""
        if self.queue.config.cost == "weight":  # The cheapest job may end each round.
            return max(SHARES.values()) / SHARES.get(key, 1)
        if key not in SHARES:
            return 1
        turns = Counter(other for other in before if other in SHARES)
        for other, count in turns.items():  # One of its jobs takes as long as two of theirs.
            assert count <= 2 * SHARES[other] / SHARES[key] + 2, f"{other} is starving {key}."
        return turns.total() + 1

    def end(self, job, seconds):
        self.running -= Counter([job.partition_key])
        if job.partition_key in SHARES and self.dice.random() < 0.2:
            self.ready[job.partition_key] += 1
            return outcome(OutcomeKind.RETRY, job, runtime=seconds)
        return outcome(OutcomeKind.ACK, job, runtime=seconds)


class Load:
    """A queue with a stream of new tenants, one with a flood, and one that is often empty."""

    def __init__(self, monkeypatch, queues, slots, dice):
        streams = dice.randint(1, 15), 0, None
        self.queues = {
            queue.name: Tenants(queue, dice, stream)
            for queue, stream in zip(queues, streams, strict=False)
        }
        self.worker = SimulatedWorker(monkeypatch, queues, slots, self)
        self.arrive()

    def arrive(self):
        self.worker.fetcher.on_jobs([name for name, one in self.queues.items() if one.arrive()])

    def start(self, job):
        seconds = self.queues[job.queue].start(job.partition_key)
        self.check_queues()
        return seconds

    def end(self, job, seconds):
        self.check_queues()
        self.arrive()
        return self.queues[job.queue].end(job, seconds)

    def check_queues(self):
        """Each other queue may make up for a queue's last job, and then start one more."""
        now = self.worker.clock.now
        for name, one in self.queues.items():
            if one.running or not one.startable() or one.unserved_since is None:
                one.unserved_since = now
            most = 2 * LONGEST * (len(self.queues) - 1)
            assert now - one.unserved_since <= most, f"Queue {name} is starving."


@pytest.mark.extended
@pytest.mark.parametrize("cost", ["weight", "runtime"])
@combinations(
    ("sqlite", (3, 1)),
    ("postgres", (2, 5)),
    ("redis", (1, 1)),
    ("redis", (3, 2)),
    store=STORES,
    queues_and_slots=[(1, 1), (3, 1), (3, 2), (2, 5)],
)
def test_every_wait_is_bounded(make_queues, monkeypatch, cost, queues_and_slots):
    queues, slots = queues_and_slots
    dice = random.Random(f"{cost} {queues} {slots}")
    load = Load(monkeypatch, make_queues(*[{"COST": cost}] * queues), slots, dice)
    for _ in range(JOBS):
        load.worker.step()
    assert min(one.starts for one in load.queues.values()) > JOBS / 20


class Timed:
    """Jobs that take their queue's ``seconds``. ``used`` has each queue's total."""

    def __init__(self, seconds):
        self.seconds, self.used = seconds, Counter()

    def start(self, job):
        self.used[job.queue] += self.seconds[job.queue]
        return self.seconds[job.queue]

    def end(self, job, runtime):
        return outcome(OutcomeKind.ACK, job, runtime=runtime)


@pytest.mark.stores("sqlite")
@pytest.mark.parametrize("slots", [1, 3])
def test_time_is_equal_although_one_queue_was_alone_for_hours(make_queues, monkeypatch, slots):
    slow, fast = make_queues({}, {})
    load = Timed({slow.name: 3600.0, fast.name: 0.25})
    worker = SimulatedWorker(monkeypatch, [slow, fast], slots, load)
    put(slow.engine, *["a"] * 300)
    for _ in range(slots):
        worker.step()
    load.seconds[slow.name] = 2.0
    load.used.clear()
    put(fast.engine, *["b"] * 300)
    for _ in range(250):
        worker.step()
    assert load.used[fast.name] / load.used.total() == pytest.approx(0.5, abs=0.03)


@pytest.mark.stores("sqlite")
def test_jobs_that_waited_for_a_long_one_do_not_wait_for_another(make_queues, monkeypatch):
    slow, fast = make_queues({}, {})
    load = Timed({slow.name: 60.0, fast.name: 1.0})
    worker = SimulatedWorker(monkeypatch, [slow, fast], 1, load)
    put(slow.engine, *["a"] * 5)
    worker.step()
    load.used.clear()
    put(fast.engine, *["b"] * 5)
    worker.fetcher.on_jobs([fast.name])
    for _ in range(5):
        worker.step()
    assert load.used == {fast.name: 5.0}
