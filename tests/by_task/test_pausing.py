"""A paused task's jobs wait at no cost, and return to their places."""

from unittest import mock

import pytest
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext

from tests.clock import Clock
from tests.health.conftest import findings
from tests.races.waiting import until
from vtrr_django import Queue, StoreUnavailable
from vtrr_django.domain.job.task_pauses import TaskPauses
from vtrr_django.engines import base
from vtrr_django.engines.sql import exchange
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.maintenance import create_steps
from vtrr_django.execution.run import Runner
from vtrr_django.queues.by_task import setting_aside

on_redis_too = pytest.mark.quick_stores("redis")


def another_process(shop):
    """Return the queue as an operator's process has it, with its own engine."""
    other = Queue(shop.queue.name, shop.queue.config)
    other.task(name=shop.invoice.name, bind=False)(shop._run)
    return other


def maintain(queue):
    return create_steps(queue.source)["pause"].run()


@on_redis_too
@pytest.mark.parametrize("pauses_first", [True, False])
def test_jobs_wait_while_others_run_and_then_keep_their_order(shop, small_pages, pauses_first):
    if pauses_first:
        shop.pause()
    shop.invoices(range(5))
    shop.thumbnails(["own"])
    shop.invoices(range(5, 10))
    shop.invoices(["urgent"], priority=5)
    shop.thumbnails(["other"], key="b")
    shop.pause()
    assert (sorted(shop.run()), shop.counts()) == (["other", "own"], (0, 11, 0))
    shop.thumbnails(["new"])
    shop.resume()
    assert shop.run() == ["urgent", *range(10), "new"]
    assert (shop.queue.paused_tasks(), shop.counts()) == ([], (0, 0, 0))


def test_a_large_backlog_keeps_its_order(shop):
    """Redis packs these jobs into blocks."""
    shop.pause()
    ids = shop.invoices(range(1200))
    assert (shop.run(), shop.counts()) == ([], (0, 1200, 0))
    ids += shop.invoices(range(300))
    shop.resume()
    assert [job.id for _ in range(2) for job in shop.queue.lease(1000)] == ids


def test_the_pause_applies_without_procedures(portable, shop):
    another_process(shop).pause_task(shop.invoice.name)
    shop.invoices([1])
    assert shop.run() == []


@on_redis_too
def test_delays_and_retries_keep_their_times(shop, clock):
    [retried] = shop.invoices(["retry"])
    shop.queue.retry(shop.queue.lease()[0], 100)
    shop.invoices(["late"], delay=5000)
    shop.invoices(["soon"], delay=200)
    shop.pause()
    clock.advance(300)
    assert (shop.run(), shop.queue.job(retried).delivery_count) == ([], 1)
    assert shop.queue.explain(retried).codes[0] == "task_paused"
    assert not shop.queue.run_now(retried)
    shop.resume()
    assert shop.run() == ["retry", "soon"]
    clock.advance(5000)
    assert shop.run() == ["late"]


def test_a_long_pause_changes_nothing(shop, clock):
    shop.pause()
    for label in range(3):
        shop.invoices([label])
        assert shop.run() == []
        clock.advance(40 * 86_400)
    shop.resume()
    assert shop.run() == [0, 1, 2]


@pytest.mark.stores("sqlite")
def test_skipping_delays_does_not_end_a_pause(shop):
    shop.pause()
    shop.invoices(["paused"], delay=60)
    shop.thumbnails(["delayed"], delay=120)
    assert shop.run(skip_delays=True) == ["delayed"]
    shop.resume()
    assert shop.run() == ["paused"]


@on_redis_too
@pytest.mark.parametrize("setting", ["RATE", "PARTITION_RATE"])
def test_paused_jobs_use_no_rate_and_are_not_counted(make_shop, setting):
    shop = make_shop(**{setting: "1/h"})
    shop.pause()
    ids = shop.invoices(range(3), weight=50)
    shop.thumbnails(["first", "second"])
    # A refunded token can take a millisecond to become available.
    assert until(shop.run, "a job that can use the rate") == ["first"]
    shop.queue.measure()
    counts = shop.queue.figures.totals().counts
    assert [counts[name] for name in ("leases", "snoozed", "retried")] == [1, 0, 0]
    assert {(job.delivery_count, job.timeouts) for job in map(shop.queue.job, ids)} == {(0, 0)}


@on_redis_too
@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_setting_jobs_aside_takes_turns_with_other_tenants(
    make_shop, small_pages, monkeypatch, cost
):
    monkeypatch.setattr(setting_aside, "TURN_SECONDS", 0)
    shop = make_shop(COST=cost)
    shop.pause()
    shop.invoices(range(40), weight=1000)
    shop.thumbnails(["other"], key="b")
    assert shop.run(max_jobs=3) == ["other"]


def test_a_backlog_costs_its_tenant_one_turn_beside_a_busy_tenant(shop, monkeypatch):
    monkeypatch.setattr(setting_aside, "TURN_SECONDS", 60)
    shop.pause()
    shop.invoices(range(300), weight=1000)
    shop.thumbnails(["own"])
    shop.thumbnails(range(20), key="busy")
    assert shop.run().index("own") <= 2


def test_pausing_one_task_keeps_another_paused(shop, small_pages):
    shop.invoices(range(4))
    shop.thumbnails("abcd")
    shop.invoices(range(4, 8))
    shop.pause()
    shop.queue.pause_task(shop.thumbnail)
    shop.resume()
    assert (shop.queue.paused_tasks(), shop.counts()) == ([shop.thumbnail.name], (8, 4, 0))
    assert shop.run() == list(range(8))


def test_resuming_the_queue_or_the_task_leaves_the_other_paused(shop):
    shop.invoices([1])
    shop.pause()
    shop.queue.pause()
    shop.queue.resume()
    assert shop.run() == []
    shop.queue.pause()
    shop.resume()
    assert (shop.run(), shop.counts()) == ([], (1, 0, 0))


def test_aliases_are_paused_under_either_name(shop):
    shop.queue.pause_task("invoice")
    shop.queue.put_all([{"task": "invoice", "args": ["old name"], "partition_key": "a"}])
    shop.invoices(["new name"])
    assert (shop.run(), shop.queue.paused_tasks()) == ([], [shop.invoice.name])
    shop.resume()
    assert shop.run() == ["old name", "new name"]


def test_a_pause_survives_renaming_the_task(shop):
    old_release = Queue(shop.queue.name, shop.queue.config)
    old_release.pause_task(old_release.task(name="invoice", bind=False)(shop._run))
    shop.invoices([1])
    assert shop.run() == []
    shop.resume()
    assert (shop.run(), shop.queue.paused_tasks()) == ([1], [])


def test_a_task_that_workers_cannot_load_stops_being_postponed(shop, clock):
    [job_id] = shop.queue.put_all([{"task": "removed.task", "partition_key": "a"}])
    shop.queue.pause_task("removed.task")
    shop.run()
    assert shop.queue.explain(job_id).codes[0] == "task_paused"
    clock.advance(60)
    assert shop.queue.reclaim() == shop.counts()[0] == 0


def test_lease_skips_paused_jobs(shop):
    shop.pause()
    shop.invoices(range(3))
    wanted = shop.thumbnails([1])
    assert ([job.id for job in shop.queue.lease()], shop.counts()) == (wanted, (0, 3, 1))


@on_redis_too
def test_a_resume_while_a_worker_holds_a_paused_job_strands_nothing(shop):
    shop.pause()
    shop.invoices(range(4))
    tracker = LeaseTracker(shop.queue.source, "worker", NoHooks())
    [lease] = tracker.finish_and_lease([], 1)
    Runner().run(lease)
    assert shop.counts() == (0, 3, 1)
    another_process(shop).resume_task(shop.invoice.name)
    tracker.finish_and_lease([lease], 0)  # It still believes that the task is paused.
    assert shop.run() == [0, 1, 2, 3]


def test_a_job_that_starts_long_after_its_lease_checks_again(shop, monkeypatch):
    shop.invoices([1])
    tracker = LeaseTracker(shop.queue.source, "worker", NoHooks())
    [lease] = tracker.finish_and_lease([], 1)
    another_process(shop).pause_task(shop.invoice.name)
    monkeypatch.setattr(setting_aside, "FRESH_SECONDS", 0)
    Runner().run(lease)
    assert (shop.ran, tracker.finish_and_lease([lease], 1), shop.counts()) == ([], [], (0, 1, 0))


@pytest.mark.stores("sqlite")
def test_a_lease_that_has_waited_for_a_lock_checks_again(shop, monkeypatch):
    shop.invoices([1])
    transact, clock = exchange.Exchange._transact, Clock()
    for module in (base, exchange, setting_aside):
        monkeypatch.setattr(module, "time", clock)

    def wait(*args):
        monkeypatch.setattr(exchange.Exchange, "_transact", transact)
        shop.queue.engine.replace_task_pauses(TaskPauses(), TaskPauses((shop.invoice.name,)))
        clock.sleep(setting_aside.FRESH_SECONDS + 1)
        return transact(*args)

    monkeypatch.setattr(exchange.Exchange, "_transact", wait)
    assert (shop.queue.lease(), shop.counts()) == ([], (0, 1, 0))


def test_the_last_known_pauses_apply_if_the_store_is_down(shop, monkeypatch):
    shop.pause()
    shop.invoices(["paused"])
    shop.thumbnails(["other"])
    leases = LeaseTracker(shop.queue.source, "worker", NoHooks()).finish_and_lease([], 2)
    monkeypatch.setattr(setting_aside, "FRESH_SECONDS", 0)
    for name in ("task_pauses", "jobs"):
        monkeypatch.setattr(shop.queue.engine, name, mock.Mock(side_effect=StoreUnavailable("")))
    for lease in leases:
        Runner().run(lease)
    assert (shop.ran, [one.outcome.kind.value for one in leases]) == (["other"], ["release", "ack"])


@on_redis_too
@pytest.mark.parametrize("notices", [Queue.depth, Queue.lease], ids=["count", "lease"])
def test_maintenance_finishes_an_interrupted_resume(shop, small_pages, notices):
    shop.queue.pause("a")  # No lease gets a job.
    ids = shop.invoices(range(10))
    (operator := another_process(shop)).pause_task(shop.invoice.name)
    with (
        mock.patch.object(operator.engine, "restore", side_effect=KeyboardInterrupt),
        pytest.raises(KeyboardInterrupt),
    ):
        operator.resume_task(shop.invoice.name)
    assert "being resumed" in str(operator.explain(ids[0]))
    notices(shop.queue)
    assert (maintain(shop.queue), shop.counts()) == (10, (10, 0, 0))
    shop.queue.resume("a")
    assert (shop.run(), shop.queue.engine.task_pauses().encode()) == (list(range(10)), "")


def test_a_resume_looks_again_for_jobs_that_it_has_missed(shop):
    shop.invoices([1, 2])
    shop.pause()
    restore = shop.queue.engine.restore
    with mock.patch.object(shop.queue.engine, "restore", lambda ids: restore(ids[:1])):
        shop.resume()
    assert shop.counts() == (2, 0, 0)


def test_a_slow_resume_does_not_end_a_new_delay(shop):
    [job_id] = shop.invoices([1])
    shop.pause()
    shop.resume()
    shop.queue.retry(shop.queue.lease()[0], 600)
    assert (shop.queue.engine.restore([job_id]), shop.counts()) == ([], (0, 1, 0))


def test_pauses_at_the_same_time_keep_each_other(shop):
    engine = shop.queue.engine
    replace = engine.replace_task_pauses

    def lose_race(old, new):
        another_process(shop).pause_task(shop.invoice.name)
        return replace(old, new)

    with mock.patch.object(engine, "replace_task_pauses", lose_race):
        shop.queue.pause_task(shop.thumbnail)
    assert shop.queue.paused_tasks() == [shop.invoice.name, shop.thumbnail.name]


def test_a_pause_waits_for_the_commit(shop):
    with transaction.atomic(alias := shop.queue.config.database):
        shop.pause()
        transaction.set_rollback(True, alias)
    assert shop.queue.paused_tasks() == []
    with transaction.atomic(alias):
        shop.pause()
    assert shop.queue.paused_tasks() == [shop.invoice.name]


def test_paused_jobs_are_no_stall(make_shop, clock):
    shop = make_shop(HEALTH_MAX_WAIT=60, HEALTH_MAX_READY=1)
    shop.invoices(range(3))
    shop.pause()
    shop.invoices(range(3))  # No worker has a free slot for these.
    maintain(shop.queue)
    clock.advance(3600)
    found = findings(shop.queue)
    assert {found[name].status for name in ("age", "backlog", "workers", "reclaim")} == {"ok"}
    assert found["paused_tasks"].sentence == f"Paused tasks: {shop.invoice.name}."
    shop.resume()
    found = findings(shop.queue)
    assert ("paused_tasks" in found, found["workers"].status) == (False, "warning")


def test_explain_names_the_pause_in_every_state(shop):
    [aside], [other] = shop.invoices([1]), shop.thumbnails([1])
    shop.pause()
    [ready], [delayed] = shop.invoices([2]), shop.invoices([3], delay=60)
    shop.queue.measure("worker")
    assert shop.queue.explain(aside).codes == ["task_paused"]
    assert shop.queue.explain(ready).codes == ["task_paused", "jobs_ahead"]
    assert shop.queue.explain(delayed).codes == ["task_paused", "delayed"]
    assert shop.queue.explain(delayed).earliest_start is None
    assert not shop.queue.explain(other).blocked


@on_redis_too
def test_without_a_pause_nothing_is_read(shop, store):
    shop.invoices(range(3))
    shop.pause()
    shop.resume()
    engine = shop.queue.engine
    with mock.patch.object(engine, "task_pauses", wraps=engine.task_pauses) as read:
        assert shop.run() == [0, 1, 2]
        with CaptureQueriesContext(connections[store.history_alias]) as queries:
            maintain(shop.queue)
    assert (read.call_count, len(queries)) == (0, 0)
