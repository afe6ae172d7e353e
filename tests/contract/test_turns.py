"""Jobs that yield take turns. The run times are given, so nothing here waits."""

from collections import Counter

import pytest

from tests.contract.jobs import end, put, take
from tests.races.waiting import until
from vtrr_django.domain.job import OutcomeKind

SLICE = 30.0
costs = pytest.mark.parametrize("cost", ["weight", "runtime"])


class Slots:
    """Runs endless jobs. A job of the tenant "new" completes as soon as it starts."""

    def __init__(self, queue, count):
        self.queue, self.engine, self.slices = queue, queue.engine, Counter()
        self.running = dict.fromkeys(range(count))
        self.runtimes, self.yields, self.newcomers = Counter(), 0, 0

    def fill(self):
        for slot in self.running:
            while self.running[slot] is None and (jobs := take(self.engine)):
                if jobs[0].partition_key.startswith("new"):
                    self.newcomers += end(self.engine, jobs[0], runtime=0.001)
                else:
                    [self.running[slot]] = jobs

    def end_slice(self, slot):
        job = self.running[slot]
        self.slices[job.partition_key] += 1
        self.runtimes[job.token] += SLICE
        runtime = self.runtimes[job.token]
        if self.queue.source.step_store().take_turn(job, runtime):
            assert end(self.engine, job, OutcomeKind.RELEASE, runtime=runtime, yielded=True)
            self.running[slot], self.yields = None, self.yields + 1
            self.fill()
            assert self.running[slot].partition_key != job.partition_key or self.newcomers

    def run(self, rounds):
        self.fill()
        for _ in range(rounds):
            for slot in self.running:
                self.end_slice(slot)


@pytest.mark.extended
@costs
@pytest.mark.parametrize("count", [1, 4])
def test_a_newcomer_gets_the_next_slot_whose_slice_ends(store, make_queue, cost, count):
    slots = Slots(make_queue(COST=cost), count)
    put(slots.engine, *"abcde")
    slots.run(5 // count + 1)
    for number in range(11):
        put(slots.engine, f"new {number}")
        slots.end_slice(number % count)
        assert slots.newcomers == number + 1
    assert max(slots.slices.values()) - min(slots.slices.values()) <= 2


@costs
def test_slices_follow_the_shares_whatever_a_jobs_weight(store, make_queue, cost):
    slots = Slots(make_queue(COST=cost), 1)
    slots.queue.set_partition("a", share=3)
    put(slots.engine, "a")
    put(slots.engine, "b", weight=50)
    slots.run(24)
    assert slots.slices["a"] in range(17, 20)


@costs
def test_a_job_that_took_an_idle_slot_cannot_keep_it_from_a_tenant_that_owes(
    store, make_queue, cost
):
    slots = Slots(make_queue(COST=cost), 1)
    put(slots.engine, "b")
    slots.fill()
    put(slots.engine, "a")
    slots.engine.standings(["b"])
    slots.engine.advance("a", 3 * (SLICE if cost == "runtime" else 1))
    slots.run(1)
    assert slots.yields == 0
    slots.run(5)
    assert slots.slices["a"] > 0


def test_tenants_that_hold_their_share_of_the_slots_keep_them(store, make_queue):
    slots = Slots(make_queue(COST="runtime"), 4)
    put(slots.engine, *"aaaaa")
    slots.run(1)
    put(slots.engine, *"bbbbb")
    slots.run(3)
    held = Counter(job.partition_key for job in slots.running.values())
    assert (held, slots.yields) == ({"a": 2, "b": 2}, 2)


@costs
def test_only_one_job_may_yield_for_a_waiting_one(store, make_queue, cost, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.leasing.step_rows.CLAIM_MICROSECONDS", 3600 * 10**6)
    queue = make_queue(COST=cost)
    put(queue.engine, *"abc")
    jobs, rows = take(queue.engine, 3), queue.source.step_store()
    put(queue.engine, "new")
    assert [rows.take_turn(job, SLICE) for job in jobs] == [True, None, None]
    monkeypatch.setattr(
        "vtrr_django.queues.leasing.step_rows.CLAIM_MICROSECONDS", 0
    )  # It never did yield.
    assert rows.take_turn(jobs[1], SLICE)


def test_a_tenant_waits_once_its_throttle_has_ended(store):
    engine = store.engine()
    engine.throttle("a", 3600)
    put(engine, "a", "b")
    engine.pause("b")
    assert engine.standings(["a", "b"])[:2] == ({"b"}, [])
    engine.resume("a")
    engine.throttle("a", 0.05)
    until(lambda: engine.standings(["b"]).rivals("b"), "the throttle to end")


def test_only_the_current_lease_resets_the_timeouts(store):
    engine = store.engine()
    put(engine, "a")
    [old] = take(engine)
    store.lapse(engine.name, "w")
    [new] = take(engine)
    for job, timeouts in ((old, 1), (new, 0)):
        engine.reset_timeouts(job.id, job.token)
        assert engine.job(job.id).timeouts == timeouts
