"""Purging a task deletes its waiting jobs, as cancelling each of them would."""

from unittest import mock

import pytest

from vtrr_django import StoreUnavailable, ValidationError

pytestmark = pytest.mark.quick_stores("redis")


def test_only_the_tasks_waiting_jobs_are_deleted(shop, small_pages):
    [failed, running] = shop.invoices(["failed", "running"])
    first, _ = shop.queue.lease(2)
    shop.queue.fail(first, "Broken.")
    shop.invoices(range(4))
    shop.pause()
    for key in "ab":
        shop.thumbnails([key] * 4, key=key)
        shop.invoices(range(4), key=key)
    shop.invoices([1], delay=600)
    shop.thumbnails(["delayed"], delay=600)
    shop.queue.put_all([{"task": "invoice", "partition_key": "a"}])
    assert (shop.queue.purge_task(shop.invoice), shop.counts()) == (14, (8, 1, 1))
    assert [shop.queue.find(one).status for one in (failed, running)] == ["failed", "running"]
    assert shop.queue.paused_tasks() == [shop.invoice.name]


def test_a_tenant_limits_the_purge(shop):
    for key in "ab":
        shop.invoices([key], key=key)
        shop.invoices([key], key=key, delay=600)
    with pytest.raises(ValidationError, match="partition_key"):
        shop.queue.purge_task(shop.invoice, None)
    assert shop.queue.purge_task(shop.invoice, "a") == 2
    assert (shop.counts(), shop.run()) == ((1, 1, 0), ["b"])


def test_locks_pass_on(shop, small_pages):
    shop.invoices(range(7), lock="account", ordered=True)
    [behind] = shop.thumbnails([1], lock="account", ordered=True)
    assert shop.queue.purge_task(shop.invoice) == 7
    assert [job.id for job in shop.queue.lease(5)] == [behind]


def test_a_batch_counts_them_as_cancelled_and_calls_back(shop):
    with shop.queue.batch(then=shop.thumbnail, partition_key="a"):
        shop.invoice.enqueue(1)
        shop.invoice.enqueue(2)
    shop.queue.purge_task(shop.invoice)
    [callback] = shop.queue.lease()
    assert (callback.args[0]["cancelled"], callback.args[0]["pending"]) == (2, 0)


def test_jobs_that_a_worker_sets_aside_meanwhile_are_deleted_too(shop, small_pages):
    shop.pause()
    shop.invoices(range(10))
    cancel = shop.queue.engine.cancel

    def race(ids):
        shop.queue.lease()
        return cancel(ids)

    with mock.patch.object(shop.queue.engine, "cancel", race):
        assert (shop.queue.purge_task(shop.invoice), shop.counts()) == (10, (0, 0, 0))


def test_an_outage_reports_the_progress(shop, small_pages):
    shop.invoices(range(7))
    failing = mock.Mock(wraps=shop.queue.engine.cancel)
    failing.side_effect = [mock.DEFAULT, StoreUnavailable("It is down.")]
    with (
        mock.patch.object(shop.queue.engine, "cancel", failing),
        pytest.raises(StoreUnavailable) as raised,
    ):
        shop.queue.purge_task(shop.invoice)
    assert (raised.value.done, shop.counts()) == (3, (4, 0, 0))
