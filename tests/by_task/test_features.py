"""A pause together with locks, unique jobs, batches, expiry, schedules and steps."""

import pytest

from tests.health.conftest import findings
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.run import Runner
from vtrr_django.testing import fire_schedule

pytestmark = pytest.mark.quick_stores("redis")

ORDERED = {"lock": "account", "ordered": True}


@pytest.mark.parametrize("pauses_first", [True, False])
def test_an_ordered_lock_keeps_its_order_across_tasks(make_shop, clock, pauses_first):
    shop = make_shop(HEALTH_MAX_WAIT=60)
    if pauses_first:
        shop.pause()
    shop.invoices([1, 2], **ORDERED)
    [behind] = shop.thumbnails([3], **ORDERED)
    shop.invoices([4], **ORDERED)
    shop.pause()
    for _ in range(2):  # The jobs that wait for the lock become due after a day.
        assert shop.run() == []
        clock.advance(2 * 86_400)
        shop.queue.reclaim()
    assert "lock" in shop.queue.explain(behind).codes
    assert "locks" not in findings(shop.queue)
    shop.resume()
    assert shop.run() == [1, 2, 3, 4]


@pytest.mark.parametrize("pauses_first", [True, False])
def test_any_other_lock_passes_to_other_tasks(shop, pauses_first):
    if pauses_first:
        shop.pause()
    shop.invoices([1, 2, 3], lock="account")
    shop.thumbnails(["other"], lock="account")
    shop.pause()
    tracker = LeaseTracker(shop.queue.source, "worker", NoHooks())  # It doesn't repair locks.
    leases = []
    while leases := tracker.finish_and_lease(leases, 1):
        Runner().run(leases[0])
    assert (shop.ran, shop.counts()) == (["other"], (0, 3, 0))
    shop.resume()
    assert shop.run() == [1, 2, 3]


def test_a_resumable_job_yields_and_keeps_its_lock(shop):
    @shop.queue.task(name="import", lock="account")
    def load(self):
        for number in self.iterate("rows", range(4)):
            shop.ran.append(number)
            if number == 1:
                shop.queue.pause_task("import")

    load.enqueue(partition_key="a")
    shop.thumbnails(["other"], lock="account")
    assert shop.run() == [0, 1]
    shop.queue.reclaim()
    assert shop.run() == []
    shop.queue.resume_task(load)
    assert shop.run() == [2, 3, "other"]


@pytest.mark.parametrize("kind", ["until_started", "until_finished"])
def test_requests_join_a_paused_unique_job(shop, kind):
    shop.pause()
    ids = shop.invoices([1], unique=kind)
    for _ in range(2):
        assert (shop.run(), shop.invoices([1], unique=kind)) == ([], ids)
    shop.resume()
    assert shop.run() == [1]


def test_a_batch_waits_for_paused_members_and_its_paused_callback(shop):
    with shop.queue.batch(then=shop.thumbnail, partition_key="a") as batch:
        shop.invoice.enqueue("member")
    shop.pause()
    assert (shop.run(), shop.queue.find_batch(batch.id).pending) == ([], 1)
    shop.queue.pause_task(shop.thumbnail)
    shop.resume()
    assert shop.run() == ["member"]
    shop.queue.resume_task(shop.thumbnail)
    [summary] = shop.run()
    assert (summary["total"], summary["completed"]) == (1, 1)


def test_a_job_can_expire_during_a_pause(shop, clock):
    [late], _ = shop.invoices(["late"], expires=100), shop.invoices(["in time"], expires=1000)
    shop.pause()
    clock.advance(500)
    assert (shop.run(), shop.queue.find(late).status) == ([], "waiting")
    shop.resume()
    assert shop.run() == ["in time"]
    assert shop.queue.find(late).error_class.endswith("JobExpired")


@pytest.mark.parametrize(("skips", "runs"), [(False, 3), (True, 1)])
def test_a_schedule_keeps_firing(shop, skips, runs):
    shop.queue.schedule("daily", shop.invoice, args=[1], every=86_400, skip_if_running=skips)
    shop.pause()
    for _ in range(3):
        fire_schedule("daily", shop.queue)
        assert shop.run() == []
    shop.resume()
    assert shop.run() == [1] * runs


def test_paused_jobs_can_be_cancelled_and_erased(shop):
    [first, _], _ = shop.invoices([1, 2]), shop.invoices([3], key="gone")
    shop.pause()
    assert (shop.queue.cancel(first), shop.queue.erase("gone").waiting) == ([first], 1)
    shop.resume()
    assert shop.run() == [2]


def test_every_way_back_into_the_queue_leads_to_the_pause(shop, store):
    failed, *_ = shop.invoices(["requeued", "retried", "reclaimed"])
    [early] = shop.invoices(["run now"], delay=600)
    first, second = shop.queue.lease(2)
    shop.queue.lease(1, "dead")
    shop.pause()
    assert shop.queue.fail(first, "broken")
    assert shop.queue.retry(second, 0)
    store.lapse(shop.queue.name, "dead")
    shop.queue.reclaim()
    shop.queue.archive()
    assert (shop.queue.requeue([failed]), shop.queue.run_now(early)) == ([failed], True)
    assert (shop.run(), shop.queue.run_now(early)) == ([], False)
    shop.resume()
    assert sorted(shop.run()) == ["reclaimed", "requeued", "retried", "run now"]
