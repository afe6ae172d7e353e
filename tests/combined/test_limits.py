"""Rates, backlog limits and per-tenant settings with jobs that expire, follow up or are stuck."""

from contextlib import suppress

import pytest
from django.db import OperationalError

from tests.contract.stores import every_store, one_sql_store
from tests.queues.batches.helpers import Tasks, summary
from vtrr_django import ConfigurationError, QuotaExceeded, Snooze
from vtrr_django.health import check_health
from vtrr_django.queues.limits import successors
from vtrr_django.testing import fire_schedule, run_jobs

pytestmark = [pytest.mark.extended, one_sql_store]
on_sqlite = pytest.mark.stores("sqlite")

FUNCTIONS = {"PARTITION_RATE": "9/s", "PARTITION_LIMIT": 9, "PARTITION_BACKLOG": 9, "SHARES": 2}


@every_store
@pytest.mark.parametrize("setting", ["PARTITION_RATE", "RATE"])
def test_expired_jobs_use_no_rate(make_queue, clock, setting):
    """Six jobs arrive in each period, and four may start."""
    tasks = Tasks(queue := make_queue(**{setting: "4/h burst 4"}))
    tasks.work.queue("a", [{"expires": 60}] * 12)
    for _ in range(5):
        clock.advance(3700)
        tasks.work.queue("a", [{"expires": 7200}] * 6)
        run_jobs(queue)
        clock.advance(2)  # The time for which the expired jobs were leased is not refunded.
        run_jobs(queue)
    assert len(tasks.ran) == 20


def test_a_job_that_was_stopped_before_its_retry_uses_no_rate(make_queue, clock):
    tasks = Tasks(queue := make_queue(PARTITION_RATE="1/h burst 2"))
    first = tasks.work.enqueue("stopped", partition_key="a")
    [running] = queue.lease()
    assert (queue.stop(first), queue.retry(running)) == ("requested", True)
    tasks.work.enqueue("next", partition_key="a")
    run_jobs(queue)
    assert tasks.ran == ["next"]


@pytest.mark.parametrize("in_batch", [False, True])
def test_each_file_is_paid_for_once_although_the_backlog_is_full(make_queue, in_batch):
    tasks, paid = Tasks(queue := make_queue(PARTITION_BACKLOG=3)), []

    @queue.task
    def read(self, name):
        paid.append(name)
        with suppress(QuotaExceeded):  # The tenant keeps uploading.
            queue.put_all([{"task": "work", "partition_key": "a", "delay": 600}] * 2)
        if in_batch:
            with queue.batch():
                tasks.work.enqueue(name)
        else:
            tasks.work.enqueue(name)

    read.queue("a", [{"args": [name]} for name in "abc"])
    [first] = queue.lease()
    read.enqueue("d", partition_key="a")
    assert queue.release(first)
    run_jobs(queue)
    assert paid == tasks.ran == ["a", "b", "c", "d"]


@pytest.mark.parametrize("again", ["retry", "snooze"])
def test_a_fan_out_exceeds_the_limit_only_once(make_queue, again):
    limits, retry = {}, {"max_retries": 5, "base_delay": 0, "jitter": False}
    tasks = Tasks(queue := make_queue(PARTITION_BACKLOG=limits.get, RETRY=retry))

    @queue.task
    def crawl(self):
        successors._granted.clear()  # Each attempt may run in another process.
        for _ in range(3):
            tasks.work.enqueue()
            if again == "snooze":
                raise Snooze(0)

    job_id = crawl.enqueue(partition_key="a")
    limits["a"] = 0
    run_jobs(queue)
    assert (tasks.ran, queue.find(job_id).status) == (["ok"], "failed")


@pytest.mark.parametrize("setting", FUNCTIONS)
def test_a_function_need_not_answer_for_jobs_without_a_tenant(make_queue, setting):
    tasks = Tasks(queue := make_queue(**{setting: lambda key: {"a": FUNCTIONS[setting]}[key]}))
    queue.schedule("cleanup", tasks.work, every=60)
    fire_schedule("cleanup", queue)
    queue.put_all([{"task": "work"}])
    run_jobs(queue)
    assert tasks.ran == ["ok", "ok"]


@on_sqlite
def test_a_function_that_answers_for_them_applies_even_after_an_outage(make_queue):
    answers = iter(["1/h"])

    def rate(key):
        if answer := next(answers, None):
            return answer
        raise OperationalError

    tasks = Tasks(queue := make_queue(PARTITION_RATE=rate))
    queue.put_all([{"task": "work"}] * 2)
    queue.limits.update_plans()
    run_jobs(queue)
    assert tasks.ran == ["ok"]


def test_health_names_a_tenant_whose_limits_cannot_be_read(make_queue, clock):
    rates = {"a": None}
    tasks = Tasks(queue := make_queue(PARTITION_RATE=lambda key: rates[key]))
    queue.schedule("each", tasks.work, every=60, tenants=lambda: ["a", "deleted"])

    def problems():
        run_jobs(queue)
        return [one for one in check_health([queue]).queues[0].findings if one.id == "limits"]

    fire_schedule("each", queue)
    [found] = problems()
    assert (found.status, found.facts) == ("warning", {"tenants": 1, "partition_key": "deleted"})
    assert "raised KeyError" in found.sentence
    rates["deleted"] = None
    clock.advance(11)
    assert (problems(), tasks.ran) == ([], ["ok", "ok"])


@on_sqlite
@pytest.mark.parametrize("setting", FUNCTIONS)
def test_a_deleted_tenant_does_not_affect_operations_for_many_tenants(make_queue, setting):
    values = dict.fromkeys("abc", FUNCTIONS[setting])
    tasks = Tasks(queue := make_queue(**{setting: lambda key: values[key]}, RETRY=None))
    failed = queue.put_each("work", [(key, {"args": ["fail"]}) for key in "abc"])
    run_jobs(queue)
    batch, _ = tasks.batch("ok", key="b")
    del values["b"]
    with pytest.raises(ConfigurationError) as caught:
        queue.put_each("work", [(key, {}) for key in "abc"])
    assert (caught.value.done, len(queue.copy(failed)), queue.requeue()) == (2, 3, failed)
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=1)]


@on_sqlite
def test_a_schedule_applies_the_settings_of_the_other_tenants(make_queue):
    settings = {"PARTITION_BACKLOG": lambda key: {"full": 0, "a": 9}[key]}
    tasks = Tasks(queue := make_queue(**settings, SHARES=lambda key: {"a": 3}[key]))
    queue.schedule("each", tasks.work, every=60, tenants=lambda: ["a", "deleted", "full"])
    fire_schedule("each", queue)
    assert {one.partition_key: one.share for one in queue.partitions()} == {"a": 3, "deleted": 1}
