"""A lock delays only the jobs that need it. Each wait is the number of jobs that started first."""

import random
from contextlib import nullcontext
from unittest import mock

import pytest
from django.db import transaction

from tests.combinations import combinations
from tests.contract.jobs import outcome
from tests.contract.stores import STORES
from tests.engine_calls import finish_and_lease
from tests.queues.locks.helpers import put, take
from tests.races.waiting import until
from tests.starvation.workers import working
from vtrr_django.db.procedures import Procedures
from vtrr_django.domain.job import OutcomeKind

pytestmark = pytest.mark.quick_stores("redis")


def one_slot(queue, count):
    """Run this many jobs as a worker with one slot would, and return their labels."""
    labels, outcomes = [], []
    for _ in range(count):
        _, [job] = finish_and_lease(queue.source, outcomes, 1, worker_id="w")
        assert queue.source.start_unique(job) == job
        labels.append(job.args[0])
        outcomes = [outcome(OutcomeKind.ACK, job, has_lock="lock" in (job.options or ()))]
    queue.finish(outcomes)
    return labels


def files(count, **options):
    """Return jobs that are numbered from 0, and have a lock each."""
    common = {"task": "work", "partition_key": "a"}
    return [{"args": [n], "lock": f"file/{n}", **common, **options} for n in range(count)]


def play(queue, clock, seed, *, with_locks):
    """Make random calls, and return the order in which the jobs started."""
    dice, labels, started = random.Random(seed), iter(range(10_000)), []

    def item():
        label = next(labels)
        job = {"task": "work", "args": [label], "id": f"{label:04}", "weight": dice.randint(1, 2)}
        job |= {"partition_key": dice.choice("aab"), "priority": dice.choice([0, 0, 0, 5, -5])}
        job |= dice.choice([{}] * 6 + [{"delay": 1000}])
        kind = dice.choice([{}, {"ordered": True}, {"lock_limit": 3}])
        return job | kind | {"lock": f"{queue.name}/{label}"} if with_locks(label) else job

    for _ in range(20):
        with transaction.atomic(queue.config.database) if dice.random() < 0.3 else nullcontext():
            for _ in range(dice.randint(0, 2)):
                queue.put_all([item() for _ in range(dice.choice([1, 1, 9]))])
        for job in queue.lease(dice.randint(1, 5)):
            started.append(job.args[0])
            ends = [queue.ack] * 5 + [
                queue.retry,
                queue.release,
                lambda job: queue.fail(job, "No."),
            ]
            dice.choice(ends)(job)
        if dice.random() < 0.2:
            queue.requeue()
            clock.advance(1001)
    clock.advance(1001)
    return started + [job.args[0] for job in queue.lease(1000)]


@combinations(
    ("sqlite", 0), ("postgres", 1), ("mariadb", 2), ("redis", 0), store=STORES, seed=range(3)
)
def test_jobs_with_free_locks_run_in_the_same_order_as_without(make_queues, clock, seed):
    cases = lambda label: False, lambda label: True, lambda label: label % 2
    plain, locked, mixed = (
        play(queue, clock, seed, with_locks=case)
        for queue, case in zip(make_queues({}, {}, {}), cases, strict=True)
    )
    assert len(plain) > 30
    assert locked == plain
    assert mixed == plain


def test_a_bulk_upload_keeps_its_order_even_if_maintenance_grants_its_locks(queue):
    ids = queue.put_all(files(600)[:300])
    with mock.patch("vtrr_django.queues.locks.granting.Granter.grant_new", return_value=set()):
        ids += queue.put_all(files(600)[300:])
    assert queue.source.repair_locks() == 300
    assert [job.id for job in queue.jobs("ready", limit=600).jobs] == ids


def test_the_first_jobs_of_a_full_lock_keep_their_places(queue):
    queue.put_all([*files(3, lock="x", lock_limit=2), *files(1, args=["other"], lock=None)])
    assert one_slot(queue, 4) == [0, 1, "other", 2]


class TestPriority:
    @pytest.mark.parametrize(("usual", "urgent"), [(0, 100), (-10, 0)])
    def test_an_urgent_job_only_waits_for_its_own_lock(self, queue, usual, urgent):
        queue.put_all(files(300, priority=usual))
        assert one_slot(queue, 1) == [0]
        put(queue, "AB", lock="file/299", priority=usual)
        put(queue, ["preview"], lock="file/299", priority=urgent)
        put(queue, ["later"], lock="file/299", priority=usual)
        assert one_slot(queue, 6) == [299, "A", "B", "preview", 1, 2]

    @pytest.mark.parametrize("state", ["running", "scheduled"])
    def test_a_holder_keeps_it_for_its_retry(self, queue, clock, state):
        put(queue, "A", ordered=True)
        [job] = take(queue, "A")
        calls = [lambda: put(queue, "B", priority=9), lambda: queue.retry(job, 100)]
        for call in calls if state == "running" else reversed(calls):
            call()
        put(queue, "CD", lock=None)
        assert one_slot(queue, 1) == ["C"]
        clock.advance(101)
        assert one_slot(queue, 3) == [*"ABD"]

    def test_an_urgent_job_does_not_put_a_colleagues_whole_upload_first(self, queue):
        put(queue, "A" * 26, lock="ann", lock_limit=2)
        put(queue, "!", lock="ann", lock_limit=2, priority=1)
        put(queue, "B" * 20, lock="bob", lock_limit=2)
        assert "".join(one_slot(queue, 31)) == "AABB" * 2 + "A" * 22 + "!"

    def test_a_retry_does_not_pass_on_what_it_has_inherited(self, queue):
        put(queue, "A")
        put(queue, "B", priority=9)
        [later] = put(queue, "C")
        queue.retry(*take(queue, "A"))
        queue.ack(*take(queue, "B"))
        assert queue.job(later).priority == 0

    def test_it_reaches_a_holder_in_another_queue(self, queues):
        queue, other = queues
        put(queue, "A", lock=None)
        put(queue, "B")
        put(other, "C", priority=9)
        assert one_slot(queue, 2) == [*"BA"]

    @pytest.mark.parametrize("options", [{"lock_limit": 2}, {"delay": 100}], ids=str)
    def test_a_job_that_is_not_waiting_for_the_lock_lends_nothing(self, queue, options):
        [holder] = put(queue, "A", lock_limit=2)
        queue.put_all(
            [*files(1, lock="x", priority=9, **options), *files(2, lock="x", priority=-1)]
        )
        assert queue.job(holder).priority == 0


class TestOrderedLocks:
    @pytest.mark.parametrize("calls", ["separate", "one", "portable"])
    def test_webhooks_alternate_with_later_files(self, queue, calls, monkeypatch):
        if calls == "portable":
            monkeypatch.setattr(Procedures, "usable", False)
        hooks, upload = files(20, lock="x", ordered=True, args=["hook"]), files(400, lock=None)
        for jobs in [hooks + upload] if calls == "one" else [hooks, upload]:
            queue.put_all(jobs)
        started = one_slot(queue, 40)
        assert (started[::2], started[1::2]) == (["hook"] * 20, [*range(20)])

    def test_a_job_never_overtakes_earlier_ones(self, queue):
        put(queue, "A", ordered=True)
        put(queue, range(5), lock=None)
        put(queue, "B", ordered=True)
        put(queue, "C", lock=None)
        assert one_slot(queue, 8) == ["A", *range(5), "B", "C"]

    @pytest.mark.parametrize("names", ["ABC" * 100, sorted("ABC" * 100)], ids=["mixed", "in rows"])
    def test_long_backlogs_starve_neither_each_other_nor_other_jobs(self, queue, names):
        queue.put_all([files(1, lock=name, ordered=True, args=[name])[0] for name in names])
        put(queue, "F" * 20, lock=None)
        started = one_slot(queue, 40)
        assert min(map(started.count, "ABCF")) >= 8

    def test_colleagues_still_take_turns(self, queue):
        put(queue, "A" * 20, lock="ann", lock_limit=2)
        put(queue, "B" * 20, lock="bob", lock_limit=2)
        assert "".join(one_slot(queue, 12)) == "AABB" * 3

    @pytest.mark.extended
    def test_a_real_worker_sends_the_webhooks_early_in_an_upload(self, queue):
        started = []
        queue.task(lambda self, label: started.append(label), name="work")
        put(queue, ["hook"] * 20, ordered=True)
        put(queue, range(400), lock=None)
        with working(queue):
            until(lambda: len(started) == 420, "the jobs")
        assert started[: started.index(300)].count("hook") == 20
