"""When a job gives up its slot under a real worker."""

import threading
import time

import pytest

from tests.contract.stores import every_store
from tests.races.waiting import until
from tests.steps.helpers import working
from vtrr_django import current_job
from vtrr_django.queues.all_tenants import or_all
from vtrr_django.signals import job_retried
from vtrr_django.steps.saving import MIN_INTERVAL, Slices
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


class Long:
    """Jobs that go on until ``ends`` is set. ``starts`` has the tenant of each run."""

    def __init__(self, queue, monkeypatch, **options):
        self.starts, self.items, self.ends, self.polls = [], [], threading.Event(), 0
        self.task = queue.task(name="long", bind=False, **options)(lambda: self._run(current_job()))
        self.short = queue.task(name="short")(lambda self: None)
        tick = Slices.tick

        def counting(slices):
            tick(slices)
            self.polls += 1

        monkeypatch.setattr(Slices, "tick", counting)

    def _run(self, job):
        self.starts.append(job.partition_key)
        _long = self
        for number in job.iterate("items", range(10**9)):
            _long.items.append(number)
            if _long.ends.wait(0.005):
                break

    def wait(self, polls=6):
        """Give the jobs time to yield."""
        until(lambda since=self.polls: self.polls >= since + polls, "polls")
        until(lambda since=len(self.items): len(self.items) > since + 8, "items")  # noqa: B008


@pytest.fixture
def make_long(make_queue, monkeypatch):
    def make(options=None, **config):
        queue = make_queue(**{"TIME_SLICE": 0.1} | config)
        return queue, Long(queue, monkeypatch, **options or {})

    return make


def completes(queue, job_id):
    until(lambda: queue.find(job_id).status == "completed", "the job")


@pytest.mark.extended
@every_store
@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_one_job_yields_for_a_newcomer_and_none_for_its_own_tenant(store, make_long, cost):
    queue, long = make_long(COST=cost)
    long.task.queue("large", [{}] * 4)
    with working(queue, concurrency=3):
        until(lambda: len(long.starts) == 3, "three jobs")
        long.wait()
        assert len(long.starts) == 3
        completes(queue, long.short.enqueue(partition_key="small", delay=0.05))
        long.wait()
        assert len(long.starts) == 4


@pytest.mark.extended
def test_long_jobs_are_not_prefetched_after_a_newcomer(make_long, listen):
    queue, long = make_long()
    released = listen(job_retried, queue)
    for key in "abc":
        long.task.enqueue(partition_key=key)
    with working(queue):
        until(lambda: len(long.starts) > 3, "a second turn")
        completes(queue, long.short.enqueue(partition_key="small"))
        until(lambda since=len(long.starts): len(long.starts) > since + 1, "more turns")  # noqa: B008
    assert all(call.kwargs["runtime"] for call in released.call_args_list[:-1])


@pytest.mark.extended
@pytest.mark.parametrize("reason", ["off", "slice", "paused", "limit", "rate", "throttle"])
def test_no_job_yields_for_a_tenant_that_would_not_get_its_slot(make_long, reason):
    configs = {"off": {"TIME_SLICE": None}, "slice": {"TIME_SLICE": 30}, "rate": {"RATE": "1/h"}}
    queue, long = make_long(**configs.get(reason, {}))
    if reason == "limit":
        queue.set_partition("small", limit=1)
        long.short.enqueue(partition_key="small")
        queue.lease()
    long.task.enqueue(partition_key="large")
    with working(queue):
        until(lambda: long.starts, "the job")
        if reason == "paused":
            queue.pause("small")
        if reason == "throttle":
            queue.throttle(3600)
        long.short.enqueue(partition_key="small")
        long.wait(polls=3)
        assert (long.starts, queue.partitions("large")[0].leased) == (["large"], 1)


@pytest.mark.parametrize("key", ["large", None])
def test_a_pause_frees_the_slot_without_repeating_an_item(make_long, key):
    queue, long = make_long(TIME_SLICE=None)
    job_id = long.task.enqueue(partition_key="large")
    with working(queue):
        until(lambda: long.items, "an item")
        queue.engine.pause(key)  # As another process would.
        until(lambda: queue.find(job_id).status == "waiting", "the yield")
        long.ends.set()
        queue.resume(or_all(key))
        completes(queue, job_id)
    assert (long.starts, long.items) == (["large"] * 2, list(range(len(long.items))))


def test_every_run_makes_progress_before_a_shutdown_ends_it(make_queue):
    queue, seen, workers = make_queue(), [], []

    @queue.task
    def task(self):
        workers[-1].stop()
        for number in self.iterate("numbers", range(3)):
            seen.append(number)

    job_id = task.enqueue(partition_key="a")
    for count in range(1, 4):
        workers.append(queue.worker())
        workers[-1].run()
        assert seen == list(range(count))
    assert queue.find(job_id).status == "completed"


def test_an_item_does_not_yield_before_its_first_step(make_queue):
    queue, done = make_queue(), []

    @queue.task
    def task(self):
        for name in self.iterate("names", "abc"):
            done.append(name)
            if name == "b":
                queue.pause("a")
            self.step("mail", done.append, name.upper())

    task.enqueue(partition_key="a")
    assert run_jobs(queue).released == 1
    queue.resume("a")
    assert (run_jobs(queue).succeeded, done) == (1, list("aAbBcC"))


@pytest.mark.extended
def test_a_time_limit_applies_to_each_run(make_long):
    queue, long = make_long({"soft_time_limit": 2}, TIME_SLICE=30, RETRY=None)
    job_id = long.task.enqueue(partition_key="a")
    with working(queue):
        until(lambda: len(long.starts) == 2 or queue.find(job_id).finished_at, "a second run")
        long.ends.set()
    assert queue.find(job_id).status != "failed"


def test_run_jobs_takes_turns(make_queue):
    queue, seen = make_queue(TIME_SLICE=0), []

    @queue.task
    def task(self):
        for _ in self.iterate("numbers", range(2)):
            seen.append(self.job.partition_key)
            time.sleep(MIN_INTERVAL)

    for key in "ab":
        task.enqueue(partition_key=key)
    run_jobs(queue)
    assert seen == list("abab")


def test_run_jobs_notices_a_pause_at_once(make_queue):
    queue, seen = make_queue(), []

    @queue.task
    def task(self):
        for number in self.iterate("numbers", range(3)):
            seen.append(number)
            queue.pause("a")

    task.enqueue(partition_key="a")
    assert (run_jobs(queue).released, seen) == (1, [0])
