"""When a resumable job gives its slot to another queue of a real worker."""

import time

import pytest

from tests.races.waiting import until
from tests.starvation.workers import working
from vtrr_django.exceptions import StoreUnavailable

pytestmark = pytest.mark.stores("sqlite")

ITEM_SECONDS, ITEMS_PER_SLICE = 0.02, 10
SLICED = {"TIME_SLICE": ITEM_SECONDS * ITEMS_PER_SLICE}
ITEMS_TO_NOTICE = 75
"""A job that is going to yield has done so within this many items."""


class Jobs:
    """A resumable task that outlasts the test, and a short one. ``events`` has what they did."""

    def __init__(self, nightly, default):
        self.events = events = []

        @nightly.task
        def export(self):
            events.append("run")
            for _ in self.iterate("rows", range(1000)):
                events.append("item")
                time.sleep(ITEM_SECONDS)

        @default.task
        def upload(self):
            events.append("upload")
            time.sleep(ITEM_SECONDS)

        self.export, self.upload = export, upload

    def wait_for(self, event, count=1):
        until(lambda: self.events.count(event) >= count, f"{event} number {count}")

    def wait_for_more_items(self, count):
        self.wait_for("item", self.events.count("item") + count)


@pytest.mark.stores("sqlite", "postgres", "redis")
@pytest.mark.parametrize("slots", [1, pytest.param(3, marks=pytest.mark.extended)])
def test_one_job_yields_for_a_job_in_another_queue(make_queues, slots):
    nightly, default = make_queues(SLICED, {})
    jobs = Jobs(nightly, default)
    with working(nightly, default, slots=slots):
        jobs.export.queue("large", [{}] * slots)
        jobs.wait_for("run", slots)
        jobs.upload.enqueue(partition_key="small")
        before = len(jobs.events)
        jobs.wait_for("upload")
        assert jobs.events.index("upload") - before <= ITEMS_TO_NOTICE * slots
        jobs.wait_for("run", slots + 1)
        jobs.wait_for_more_items(3 * ITEMS_PER_SLICE * slots)
        assert jobs.events.count("run") == slots + 1


@pytest.mark.extended
def test_jobs_only_yield_until_the_other_queue_has_its_part(make_queues):
    nightly, default = make_queues(SLICED, {})
    jobs = Jobs(nightly, default)
    with working(nightly, default, slots=4):
        jobs.export.queue("large", [{}] * 4)
        jobs.wait_for("run", 4)
        jobs.upload.queue("small", [{}] * 1000)
        until(lambda: nightly.engine.depth().leased <= 2, "two yields")
        jobs.wait_for("upload", 2 * ITEMS_TO_NOTICE)
        assert (nightly.engine.depth().leased, jobs.events.count("run")) == (2, 4)


@pytest.mark.extended
@pytest.mark.parametrize(
    "reason",
    ["empty", "delayed", "paused", "throttle", "limit", "full", "rate", "outage", "slice", "off"],
)
def test_no_job_yields_unless_the_other_queue_is_owed_its_slot(make_queues, monkeypatch, reason):
    own = {"slice": {}, "off": {"TIME_SLICE": None}}.get(reason, SLICED)
    limits = {"limit": {"PARTITION_LIMIT": 1}, "full": {"LIMIT": 1}, "rate": {"RATE": "1/h"}}
    other = limits.get(reason, {})
    nightly, default = make_queues(own, other)
    jobs = Jobs(nightly, default)

    def fail(*args):
        raise StoreUnavailable("It is down.")

    if other:
        jobs.upload.enqueue(partition_key="small")
        default.lease()
    elif reason == "paused":
        default.pause()
    elif reason == "throttle":
        default.throttle(3600, "small")
    elif reason == "outage":
        monkeypatch.setattr(default.engine, "standings", fail)
    with working(nightly, default):
        jobs.export.enqueue(partition_key="large")
        jobs.wait_for("run")
        if reason != "empty":
            jobs.upload.enqueue(partition_key="small", delay=3600 if reason == "delayed" else 0)
        jobs.wait_for_more_items(ITEMS_TO_NOTICE)
        assert [event for event in jobs.events if event != "item"] == ["run"]


@pytest.mark.extended
def test_a_slice_that_yields_to_another_queue_costs_one_turn(make_queues):
    nightly, default = make_queues(SLICED, {})
    jobs = Jobs(nightly, default)
    with working(nightly, default):
        jobs.export.enqueue(partition_key="large", weight=10)
        jobs.wait_for("run")
        before = nightly.partitions("large")[0].virtual_time
        jobs.upload.enqueue(partition_key="small")
        jobs.wait_for("run", 2)
        assert nightly.partitions("large")[0].virtual_time == before + 1
