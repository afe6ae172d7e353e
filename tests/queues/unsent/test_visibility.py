"""Unsent jobs can be found, monitored and removed."""

import json
from contextlib import nullcontext
from unittest import mock

import pytest
from django.contrib.auth.models import User
from django.db import transaction
from django.urls import reverse

from tests.admin.helpers import job_url, log_in, lookup_url, queue_url
from tests.queues.unsent.helpers import (
    down,
    flush,
    frozen,
    killed_after_the_push,
    killed_before_the_push,
    once,
    output,
    put,
    ready,
    records,
    unsent,
)
from vtrr_django import StoreUnavailable, conf, get_queue
from vtrr_django.contrib.prometheus import VTRRCollector
from vtrr_django.health import check_health
from vtrr_django.models import LockRequest
from vtrr_django.queues.enqueuing.unsent.pending import overdue
from vtrr_django.queues.reports import orphans

up_or_down = pytest.mark.parametrize("redis", [down, nullcontext])


@pytest.fixture
def admin(settings):
    settings.ROOT_URLCONF = "tests.admin.urls"
    return log_in(User.objects.create_superuser("root"))


@up_or_down
def test_find_and_explain(queue, server, redis):
    with killed_before_the_push():
        [job_id] = put(queue, "A", priority=3)
    own, other = queue.for_tenant("a"), queue.for_tenant("b")
    with redis(server):
        job = own.find(job_id)
        assert (job.status, job.args, job.priority, job.progress) == ("waiting", ["A"], 3, None)
        [reason], [customers] = queue.explain(job_id).reasons, own.explain(job_id).reasons
        assert (reason.code, customers.code, customers.hint) == ("unsent", "unsent", "")
        assert (other.find(job_id), other.explain(job_id)) == (None, None)
        assert "[unsent]" in output("vtrr_job", job_id)


@once
@up_or_down
def test_the_admin_explains_an_unsent_job(tasks, server, admin, redis):
    with killed_before_the_push():
        batch, [job_id] = tasks.batch("ok")
    with redis(server):
        assert job_url(tasks.queue, job_id) in str(admin.get(lookup_url(job_id)).serialize())
        for url in (job_url(tasks.queue, job_id), queue_url(tasks.queue, "batch", batch)):
            text = admin.get(url).text
            assert "waits to be sent to the queue" in text
            assert "not found" not in text.lower()


@once
def test_a_purge_asks_about_unsent_jobs(queue, admin):
    with killed_before_the_push():
        put(queue, "AB")
        put(queue, "C", partition_key="b")
    assert "Purge 3 jobs" in admin.get(queue_url(queue, "purge")).text
    assert "Purge 2 jobs" in admin.get(queue_url(queue, "purge", key="a")).text
    with mock.patch("builtins.input", return_value="yes"), mock.patch("sys.stdin"):
        assert "Deleted 2 jobs" in output("vtrr_purge", "--tenant=a")
    assert "unknown" not in output("vtrr_purge", "--tenant=b", "--no-input")


def test_another_queues_job_is_not_found(queue, server, settings):
    with down(server):
        ids = put(queue, "A", msg_id="m")
    settings.VTRR = {"QUEUES": {"unsent-other": settings.VTRR["QUEUES"]["unsent"]}}
    other = get_queue("unsent-other")
    assert (other.find(ids[0]), other.cancel(ids), other.purge()) == (None, [], 0)
    assert put(other, "A", msg_id="m") != ids
    [warning] = orphans.warnings(orphans.find([other]))
    assert "Queue unsent has orphaned jobs in the unsent jobs of database 'default'" in warning


def test_a_job_that_was_pushed_has_its_real_status(queue):
    with killed_after_the_push():
        ids = put(queue, "ABC")
    finished, _ = queue.lease(2)
    queue.ack(finished)
    assert [queue.explain(one).status for one in ids] == ["completed", "running", "waiting"]
    assert (queue.cancel(ids), unsent(), ready(queue)) == (ids[2:], 0, [])


@up_or_down
def test_cancel_and_stop(queue, server, redis):
    with down(server):
        ids = put(queue, "ABC") + put(queue, "D", unique="until_started")
        put(queue, "D", unique="until_started")
        put(queue, "E")
    own, other = queue.for_tenant("a"), queue.for_tenant("b")
    with redis(server):
        assert (other.cancel(ids), other.stop(ids[0])) == ([], None)
        assert (own.cancel(ids[:1]), own.stop(ids[1])) == (ids[:1], "cancelled")
        assert output("vtrr_job", ids[2], "--stop") == f"Cancelled job {ids[2]}.\n"
        assert queue.cancel(ids[3:]) == ids[3:]
    queue.reclaim()
    assert ready(queue) == ["E"]


def test_a_job_that_redis_had_received_can_be_cancelled_during_an_outage(queue, server):
    push = queue.engine.enqueue

    def push_without_a_reply(*args, **kwargs):
        push(*args, **kwargs)
        raise StoreUnavailable("The connection was lost.")

    with mock.patch.object(queue.engine, "enqueue", push_without_a_reply), transaction.atomic():
        first, _ = put(queue, "AB")
    assert queue.engine.depth().ready == 2
    with frozen(server):
        assert queue.cancel(first) == [first]
    queue.reclaim()
    assert (ready(queue), records()) == (["B"], 1)


def test_cancelling_in_the_same_transaction(queue):
    with transaction.atomic():
        first, _ = put(queue, "AB")
        assert queue.cancel(first) == [first]
    queue.reclaim()
    assert ready(queue) == ["B"]


@pytest.mark.parametrize("key", [{"id": "k"}, {"msg_id": "k"}, {"unique": "until_started"}])
def test_a_job_that_its_transaction_has_cancelled_can_be_enqueued_again(configure, key):
    queue = configure(PARTITION_BACKLOG=10)
    with transaction.atomic():
        queue.cancel(put(queue, "A", **key))
        ids = put(queue, "A", **key)
        assert put(queue, "A", **key) == ids
    assert ([job.id for job in queue.jobs().jobs], unsent()) == (ids, 0)


def test_purge(queue, server):
    put(queue, "A")
    with down(server):
        for key in "abc":
            put(queue, range(500), partition_key=key, lock="x")
        with pytest.raises(StoreUnavailable) as raised:
            queue.purge("c")
    assert raised.value.done == 500
    assert (queue.for_tenant("a").purge(), unsent()) == (501, 500)
    assert (queue.purge(), LockRequest.objects.count()) == (500, 0)
    queue.reclaim()
    assert (queue.depth().ready, records()) == (0, 0)


def test_purging_a_task(queue):
    with killed_before_the_push():
        put(queue, "AB")
        put(queue, "C", partition_key="b")
        put(queue, "D", task="other")
    assert (queue.purge_task("work", "a"), unsent()) == (2, 2)
    with mock.patch("builtins.input", return_value="yes"), mock.patch("sys.stdin"):
        assert "Deleted 1 job" in output("vtrr_purge", "--task=work")
    assert unsent() == 1


def test_erase(tasks, server, configure, clock):
    with down(server):
        tasks.batch("ok")
        put(tasks.queue, "A", lock="x")
        put(tasks.queue, "B", partition_key="b")
    queue = configure(RELIABLE_ENQUEUE=False)
    erasure = queue.erase("a")
    assert (erasure.done, erasure.waiting, LockRequest.objects.count()) == (True, 2, 0)
    queue.reclaim()
    queue.finish_batches()
    assert (ready(queue), ready(queue, "b")) == ([], ["B"])


def reported(queue, admin):
    """Return the number of overdue jobs, after checking that all places agree on it."""
    [finding] = [one for one in check_health([queue]).queues[0].findings if one.id == "unsent"]
    count = finding.facts["jobs"]
    [metric] = [one for one in VTRRCollector([queue]).collect() if one.name == "vtrr_jobs_unsent"]
    assert [sample.value for sample in metric.samples] == [count]
    assert finding.status == ("warning" if count else "ok")
    pages = (queue_url(queue), reverse("admin:vtrr_django_queuestate_changelist"))
    for text in (*(admin.get(url).text for url in pages), output("vtrr_stats")):
        assert (f"Unsent jobs of queue unsent: {count}." in text) == bool(count)
    if count:
        assert json.loads(output("vtrr_stats", "--json"))[0]["unsent"] == count
    return count


@up_or_down
def test_overdue_jobs_are_reported(queue, server, clock, admin, redis):
    with killed_before_the_push():
        put(queue, "AB")
    with redis(server):
        assert reported(queue, admin) == 0
        clock.advance(31)
        assert reported(queue, admin) == 2
    queue.reclaim()
    assert reported(queue, admin) == 0


@pytest.mark.parametrize(("loses_data", "count"), [(True, 2), (False, 0)])
def test_lost_jobs_are_reported_before_any_maintenance(
    queue, server, clock, admin, loses_data, count
):
    put(queue, "AB")
    queue.reclaim()
    clock.advance(31)
    with down(server):
        pass
    if loses_data:
        flush(server)
    assert (reported(queue, admin), unsent()) == (count, count)
    assert ("2 unsent." in output("vtrr_pause")) == loses_data


@pytest.mark.parametrize(("has_maintenance", "status"), [(False, "critical"), (True, "ok")])
def test_a_loss_does_not_hide_that_no_worker_runs(queue, server, clock, has_maintenance, status):
    put(queue, "AB")
    clock.advance(75)
    if has_maintenance:
        output("vtrr_reclaim")
    flush(server)
    [finding] = [one for one in check_health([queue]).queues[0].findings if one.id == "workers"]
    assert finding.status == status
    assert ("Unsent jobs that need a worker: 2." in finding.sentence) != has_maintenance


def test_a_job_that_redis_has_is_not_overdue_before_maintenance_confirms_it(queue, clock):
    put(queue, "A")
    clock.advance(600)
    assert overdue(queue, is_up=True).jobs == 0


@pytest.mark.parametrize("more", [{}, {"DATABASE": "jobs"}, {"ENQUEUE_ON_COMMIT": False}])
def test_it_is_the_default_for_redis(more):
    assert conf.parse({"QUEUES": {"q": {"ENGINE": "redis", **more}}}).queues["q"].reliable_enqueue


@once
@pytest.mark.parametrize("is_throttled", [False, True])
def test_nothing_offers_to_end_the_wait_for_workers(queue, server, admin, is_throttled):
    _, waiting = put(queue, "AB")
    queue.lease()
    flush(server)
    queue.reclaim()
    if is_throttled:
        queue.throttle(600)
    pages = [admin.get(url).text for url in (queue_url(queue), job_url(queue, waiting))]
    for text in (*pages, output("vtrr_stats"), output("vtrr_job", waiting)):
        assert ("End throttle" in text or "vtrr_resume" in text) == is_throttled
        assert ("Redis has restarted or lost data" in text) != is_throttled

    resumed = output("vtrr_resume")
    assert ("Resumed" in resumed, "starts jobs again at" in resumed) == (is_throttled, True)
    assert (queue.lease(), queue.explain(waiting).reasons[0].code) == ([], "queue_recovering")
