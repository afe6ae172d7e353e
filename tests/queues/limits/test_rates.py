"""Rates, throttles and plans through ``Queue`` and the settings."""

import time
from collections import Counter
from datetime import timedelta

import pytest
from django.db import transaction
from django.utils.http import http_date

from tests.contract.stores import STORES, every_store, one_sql_store
from tests.engine_calls import finish_and_lease
from tests.errors import invalid
from tests.races.roles import Note, enqueue_notes
from vtrr_django import ConfigurationError, JobExpired, Snooze, StoreUnavailable, get_queue
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.queues.all_tenants import or_all
from vtrr_django.queues.limits.rate_buckets import BucketRow
from vtrr_django.testing import run_jobs

pytestmark = one_sql_store
on_sqlite = pytest.mark.stores("sqlite")


def advance_rate(queue, seconds):
    def change(bucket, now):
        bucket.empty_at -= round(seconds * SECOND)

    queue.limits.limiter._row.change(change)


@pytest.fixture
def sharing(store, settings):
    """Two queues in different stores that share a rate, and one that doesn't."""
    names = [store.new_name() for _ in range(3)]
    settings.VTRR = {
        "RATES": {"api": "1/m burst 2"},
        "QUEUES": {
            names[0]: store.settings(RATE="api"),
            names[1]: STORES["sqlite"]().settings(RATE="api", SHARES={"b": 2}),
            names[2]: store.settings(RATE="1/m burst 2"),
        },
    }
    return [get_queue(name) for name in names]


@every_store
def test_empty_polls_spend_nothing_and_finishing_needs_no_token(make_queue):
    queue = make_queue(RATE="1/m burst 3")
    assert [queue.lease(5), queue.lease(5)] == [[], []]
    enqueue_notes(queue, "a", 10)
    first = queue.source.lease(LeaseRequest((), 5, "w", 60))
    assert len(first.jobs) == 3
    acks = [Outcome(kind=OutcomeKind.ACK, job_id=job.id, token=job.token) for job in first.jobs]
    second = queue.source.exchange(LeaseRequest(acks, 5, "w", 60))
    assert (second.accepted, second.jobs) == ([True] * 3, [])
    for wait in (first.wait, second.wait):
        assert (wait.seconds, wait.whole_queue) == (pytest.approx(55, abs=5), True)
    assert queue.depth().rate_limited
    advance_rate(queue, 61)
    assert not queue.depth().rate_limited
    assert len(queue.lease(5)) == 1


@pytest.mark.parametrize("setting", ["RATE", "PARTITION_RATE"])
def test_a_worker_that_puts_prefetched_jobs_back_wastes_no_quota(store, make_queue, setting):
    queue = make_queue(**{setting: "5/d burst 5"})
    enqueue_notes(queue, "a", 10)
    tracker = LeaseTracker(queue.source, "w", NoHooks())
    started, *_ = tracker.finish_and_lease([], 5)
    started.started_at = time.monotonic()
    assert tracker.release_all() == 5
    _ = advance_rate(queue, 60) if setting == "RATE" else store.advance(queue.name, 60)
    assert len(queue.lease(10)) == 4


@pytest.mark.extended
def test_a_shared_rate_is_divided_by_the_shares_of_tenants_in_all_its_queues(sharing):
    first, second, alone = sharing
    for queue, key in ((first, "a"), (second, "b"), (second, "c"), (alone, "d")):
        enqueue_notes(queue, key, 30)
    started = Counter()
    for _ in range(38):
        for queue in (first, first, second, second, first):
            started.update(job.partition_key for job in queue.lease())
        advance_rate(first, 60)
    assert started.total() == 39
    assert dict(started) == pytest.approx({"a": 10, "b": 20, "c": 10}, abs=2)
    assert len(alone.lease(5)) == 2


def test_a_throttle_applies_to_the_queues_that_share_the_rate(sharing):
    first, second, alone = sharing
    first.throttle(60, "a")
    assert not second.depth().rate_limited
    first.throttle(60)
    assert [queue.depth().rate_limited for queue in (first, second, alone)] == [True, True, False]


@pytest.mark.stores("redis")
def test_outcomes_are_saved_while_the_rates_database_is_down(make_queue, monkeypatch):
    queue = make_queue(RATE="100/s")
    enqueue_notes(queue, "a", 2)
    [job] = queue.lease()

    def fail(*args):
        raise StoreUnavailable("It is down.")

    monkeypatch.setattr(BucketRow, "change", fail)
    ack = Outcome(kind=OutcomeKind.ACK, job_id=job.id, token=job.token)
    assert finish_and_lease(queue.source, [ack], 1, worker_id="w") == ([True], [])
    with pytest.raises(StoreUnavailable):
        queue.lease()


@on_sqlite
@pytest.mark.parametrize(
    "value",
    [lambda: 30, lambda: timedelta(seconds=30), lambda: "30", lambda: http_date(time.time() + 30)],
    ids=["number", "timedelta", "header", "date"],
)
def test_a_throttle_takes_a_duration_or_a_retry_after_header(make_queue, value):
    queue = make_queue()
    queue.throttle(value())
    depth = queue.depth()
    assert (depth.available_at - depth.now).total_seconds() == pytest.approx(25, abs=5)


@on_sqlite
def test_invalid_arguments_change_nothing(make_queue):
    queue = make_queue()
    for seconds in (-1, None, "soon", "nan", time.time()):
        with invalid("seconds"):
            queue.throttle(seconds)
    with invalid("rate"):
        queue.set_partition("a", share=2, rate="fast")
    assert (queue.partitions(), queue.depth().available_at) == ([], None)


@pytest.mark.stores("sqlite", "postgres")
@pytest.mark.parametrize("key", [None, "a"])
def test_a_throttle_survives_the_rollback_of_its_job(make_queue, key):
    queue = make_queue()

    @queue.task(atomic=True, name="call")
    def call(self):
        queue.throttle(60, or_all(key))
        raise Snooze(0)

    call.queue("a", [{}] * 3)
    assert run_jobs(queue, max_jobs=3).snoozed == 1


def test_a_function_is_read_at_each_enqueue_and_once_a_minute(make_queue):
    plans = {"free": "1/h", "pro": "1/h"}
    queue = make_queue(PARTITION_RATE=plans.get, PARTITION_LIMIT={"vip": 2})
    for key in ("free", "pro", "vip"):
        enqueue_notes(queue, key, 4)
    assert Counter(job.partition_key for job in queue.lease(20)) == {"free": 1, "pro": 1, "vip": 2}
    plans.clear()
    queue.publish(Note(), partition_key="pro")
    assert [job.partition_key for job in queue.lease(20)] == ["pro"] * 4
    queue.measure()
    assert [job.partition_key for job in queue.lease(20)] == ["free"] * 3


def test_a_broken_plan_only_stops_its_own_tenant(store, make_queue, settings, caplog):
    queue, plans = make_queue(), {"good": "1/h"}
    for key in ("bad", "good"):
        enqueue_notes(queue, key, 2)
    settings.VTRR = {"QUEUES": {queue.name: store.settings(PARTITION_RATE=plans.__getitem__)}}
    assert [job.partition_key for job in [*queue.lease(5), *queue.lease(5)]] == ["good"]
    [record] = caplog.records
    assert "raised KeyError for tenant 'bad'" in record.getMessage()
    with pytest.raises(ConfigurationError, match="PARTITION_RATE function"):
        queue.publish(Note(), partition_key="bad")
    plans["bad"] = "fast"
    with invalid("PARTITION_RATE['bad']"):
        queue.publish(Note(), partition_key="bad")
    plans["bad"] = ""
    store.advance(queue.name, 10)
    assert [job.partition_key for job in queue.lease(5)] == ["bad", "bad"]


@pytest.mark.stores("postgres")
def test_an_enqueue_stores_plans_after_the_commit(store, make_queue):
    queue = make_queue(PARTITION_RATE={"a": "1/h"})
    with transaction.atomic(using=store.alias):
        queue.publish(Note(), partition_key="a")
        assert store.remembered(queue.name) == set()
    assert queue.partitions("a")[0].rate == "1/h"


@on_sqlite
def test_run_jobs_only_skips_limits_with_skip_delays(make_queue):
    queue = make_queue(RATE="1/h burst 2", PARTITION_RATE="1/h")
    queue.task(name="call")(lambda self: queue.throttle(3600)).queue("a", [{}] * 4)
    assert run_jobs(queue).succeeded == 1
    assert run_jobs(queue, skip_delays=True).succeeded == 3


@pytest.mark.parametrize(
    ("reason", "runtime", "refunded"),
    [(JobExpired("late"), 0, True), (JobExpired("late"), 1, False), (ValueError(), 0, False)],
)
def test_failing_a_job_by_hand_returns_its_rate_if_it_never_started(
    make_queue, reason, runtime, refunded
):
    queue = make_queue(RATE="1/h burst 2")
    enqueue_notes(queue, "a", 4)
    job, _ = queue.lease(2)
    assert queue.fail(job, reason, runtime=runtime)
    advance_rate(queue, 60)
    assert len(queue.lease()) == refunded
