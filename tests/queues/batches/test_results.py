"""A callback's own arguments, and the results of its batch's members."""

from datetime import date, timedelta
from decimal import Decimal
from itertools import islice

import pytest
from django.db import connections
from django.db.models import F
from django.test.utils import CaptureQueriesContext

from tests.aging import age_history, bigint
from tests.contract.jobs import ids_of
from tests.engine_calls import prune_engine
from tests.errors import invalid
from vtrr_django import get_queue
from vtrr_django.models import Batch, BatchMember, JobResult
from vtrr_django.queues.batches import reading, results
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")


def doubler(queue):
    return queue.task(lambda self, n: n * 2, name="double", store_result=True)


def wait_two_days(queue):
    alias = queue.config.database
    age_history(queue.name, alias, 2 * 86_400)
    JobResult.objects.using(alias).update(completed_at=F("completed_at") - timedelta(days=2))
    earlier = {name: F(name) - bigint(2 * 86_400e6) for name in ("created_at", "finished_at")}
    Batch.objects.using(alias).update(**earlier)


def test_a_callback_gets_its_arguments_and_the_results_in_the_order_of_enqueuing(make_queue):
    queue, calls = make_queue(RETRY=None, COMPLETED_RETENTION=0), []
    double = doubler(queue)

    @queue.task
    def collect(self, batch, days, *, priority):
        jobs = queue.for_tenant("a").batch_results(batch["id"])
        calls.append((days, priority, [(job.args, job.result) for job in jobs]))

    kwargs = {"days": [date(2026, 3, 1)], "priority": "high"}
    with queue.batch(then=collect, kwargs=kwargs, partition_key="a") as batch:
        kwargs["days"].clear()
        for priority, n in enumerate([1, None, Decimal("1.5")]):
            double.enqueue(n, priority=priority)
        double.enqueue("secret", partition_key="b")
    assert list(queue.batch_results(batch.id)) == list(queue.batch_results("unknown")) == []
    run_jobs(queue)
    assert calls == [([date(2026, 3, 1)], "high", [([1], 2), ([Decimal("1.5")], Decimal(3))])]
    assert len(list(queue.batch_results(batch.id))) == 3


@pytest.mark.stores("sqlite")
def test_invalid_arguments_are_refused_before_the_block(tasks):
    then = tasks.queue.task(lambda self, batch, upload: None, name="needs")
    for path, given in [
        ("kwargs", {"kwargs": {"upload": 1}}),
        ("kwargs", {"then": then, "kwargs": [1]}),
        ("then", {"then": then}),
        ("then", {"then": print, "kwargs": {"upload": 1}}),
        ("kwargs", {"then": then, "kwargs": {"upload": 1, "batch": 1}}),
        ("kwargs.upload", {"then": then, "kwargs": {"upload": object()}}),
    ]:
        with invalid(path):
            tasks.queue.batch(partition_key="a", **given)


@pytest.mark.parametrize("retention", [0, None])
def test_an_expired_result_is_listed_as_expired(make_queue, retention):
    queue = make_queue(COMPLETED_RETENTION=retention)
    with queue.batch(partition_key="a") as batch:
        ids = [
            queue.task(lambda self: None, name=f"task{stores}", store_result=stores).enqueue()
            for stores in (True, False)
        ]
    run_jobs(queue)

    def listed():
        jobs = list(queue.for_tenant("a").batch_results(batch.id))
        assert ids_of(jobs) == ids
        return [(job.has_result, job.result_expired) for job in jobs]

    assert listed() == [(True, False), (False, False)]
    wait_two_days(queue)
    for _ in ("before pruning", "after pruning"):
        assert listed() == [(False, True), (False, retention == 0)]
        queue.prune()


def test_a_later_job_with_a_members_id_is_not_mistaken_for_it(make_queue):
    queue = make_queue(RERUN_FINISHED_IDS=True, RETRY=None)
    double, divisors = doubler(queue), [1, 0]
    flaky = queue.task(lambda self: 5 // divisors.pop(), name="flaky", store_result=True)
    with queue.batch(partition_key="a") as batch:
        double.enqueue(1, id="1-reused")
        flaky.enqueue(id="2-requeued")
    run_jobs(queue)
    double.enqueue(2, id="1-reused", partition_key="a")
    queue.requeue()
    run_jobs(queue)
    assert [job.result for job in queue.batch_results(batch.id)] == [None, 5]


def test_results_of_several_queues_are_read_in_chunks(store, settings, monkeypatch):
    monkeypatch.setattr(reading, "PAGE_SIZE", 5)
    monkeypatch.setattr(results, "CHUNK_SIZE", 2)
    settings.VTRR = {"QUEUES": {store.new_name(): store.settings() for _ in range(2)}}
    queues = list(map(get_queue, settings.VTRR["QUEUES"]))
    with queues[0].batch(partition_key="a") as batch:
        for queue in queues:
            doubler(queue).queue(tasks=[{"id": f"doc-{n}", "args": [n]} for n in range(6)])
    for queue in queues:
        run_jobs(queue)
    jobs = queues[0].batch_results(batch.id)
    with CaptureQueriesContext(connections[queues[0].config.database]) as queries:
        first = list(islice(jobs, 2))
    assert ("doc-0" in str(list(queries)), "doc-1" in str(list(queries))) == (True, False)
    assert [job.result for job in [*first, *jobs]] == sorted([*range(0, 12, 2)] * 2)


def test_results_are_kept_until_the_callback_has_ended(make_queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.engines.shared.retention.ROTATION_ROWS", 2)
    queue, seen = make_queue(COMPLETED_RETENTION=0), []
    double, stored = doubler(queue), JobResult.objects.using(queue.config.database)

    @queue.task
    def collect(self, batch):
        seen.extend(job.result for job in queue.batch_results(batch["id"]))

    def kept_for_two_days():
        wait_two_days(queue)
        for _ in range(3):
            prune_engine(queue.engine, 2)
        return stored.filter(queue=queue.name).count()

    double.enqueue("no member", partition_key="a")
    with queue.batch(then=collect, partition_key="a"):
        double.queue(tasks=[{"args": [n]} for n in range(5)])
        last = double.enqueue(5, partition_key="b")
    queue.pause("b")
    run_jobs(queue)
    assert kept_for_two_days() == 5
    queue.cancel(last)
    queue.finish_batches()
    assert kept_for_two_days() == 5
    run_jobs(queue)
    assert seen == [0, 2, 4, 6, 8]
    assert kept_for_two_days() == 0


def test_without_a_callback_early_results_can_be_read_after_the_end(make_queue):
    queue = make_queue()
    double = doubler(queue)
    with queue.batch(partition_key="a") as batch:
        double.enqueue(1)
        double.enqueue(2, partition_key="b")
    queue.pause("b")
    run_jobs(queue)
    wait_two_days(queue)
    queue.resume("b")
    run_jobs(queue)
    queue.prune()
    assert [job.result for job in queue.batch_results(batch.id)] == [2, 4]


def test_a_view_only_lists_the_pruned_members_that_were_the_tenants(make_queue):
    queue = make_queue(COMPLETED_RETENTION=0)

    @queue.task
    def work(self, *keys):
        with queue.extend_batch():
            for key in keys:
                work.enqueue(id=f"added-for-{key}", partition_key=key)

    with queue.batch(partition_key="a") as batch:
        work.enqueue(id="own")
        work.enqueue(id="old")
        work.enqueue("a", "b", id="foreign", partition_key="b")
    BatchMember.objects.using(queue.config.database).filter(job_id="old").update(same_tenant=None)
    run_jobs(queue)
    wait_two_days(queue)
    queue.prune()
    assert ids_of(queue.for_tenant("a").batch_results(batch.id)) == ["added-for-a", "own"]
    assert [job.task_name for job in queue.batch_results(batch.id)] == [""] * 5
