"""A worker polls and maintains the queues of a store together, and shares work with others."""

import threading
import time
from collections import Counter
from datetime import timedelta
from unittest import mock

import pytest
from django.db import connections
from django.db.backends.signals import connection_created
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.contract.jobs import put, take
from tests.queues.batches.helpers import Tasks, fail_next
from tests.races.waiting import until
from tests.starvation.workers import working
from tests.worker.fakes import running
from vtrr_django import current_job, get_queue
from vtrr_django.connections import DjangoHooks
from vtrr_django.contrib.celery.fair.feeds import Feed, skip_idle
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.maintenance import STEPS, MaintenanceThread
from vtrr_django.models import QueueSample, QueueTotals, StoreSighting, WorkerSighting
from vtrr_django.queues.leasing.group import LocalGroup
from vtrr_django.queues.stats import idle


@pytest.fixture
def calls(monkeypatch):
    """A counter of calls by method name, whose ``watch()`` adds a method."""

    class Calls(Counter):
        def watch(self, owner, name):
            method = getattr(owner, name)

            def counted(*args, **kwargs):
                self[name] += 1
                return method(*args, **kwargs)

            monkeypatch.setattr(owner, name, counted)

    return Calls()


def maintenance(queues, worker_id="worker"):
    """Return a function that makes some of a worker's steps due, and runs them."""
    trackers = [LeaseTracker(queue.source, worker_id, NoHooks()) for queue in queues]
    for tracker in trackers:
        tracker.slots = 12
    thread = MaintenanceThread(trackers)

    def run(*names):
        for name in STEPS:
            for step in thread.steps([name]):
                step.due = 0.0 if name in (names or STEPS) else float("inf")
        thread.tick()
        assert not any(step.outage.failures for step in thread.steps())
        return trackers

    return run


def ago(**units):
    return timezone.now() - timedelta(**units)


class TestPolling:
    @pytest.mark.parametrize("configs", [[{}] * 30, [{"RATE": "9/s"}]], ids=["many", "rate"])
    def test_idle_queues_share_one_query(self, make_queues, calls, configs):
        queues = make_queues(*[{"NOTIFY": False, **config} for config in configs])
        calls.watch(LocalGroup, "idle")
        for queue in queues:
            calls.watch(queue.source, "exchange")
        with running(queues, concurrency=4, hooks=DjangoHooks()) as run:
            states = run.internals.fetcher.queues
            until(lambda: all(one.empty_polls > 1 for one in states), "the first polls")
            calls.clear()
            polls = states[0].empty_polls
            until(lambda: states[0].empty_polls > polls + 20, "more polls")
        assert calls["exchange"] == 0
        assert calls["idle"] < 2 * (states[0].empty_polls - polls)

    @pytest.mark.stores("sqlite")
    def test_slow_polls_do_not_pile_up(self, make_queues, monkeypatch):
        queues, poll, under_way, peaks = (
            make_queues(*[{"NOTIFY": False}] * 6),
            LocalGroup.idle,
            [],
            [],
        )

        def slow_poll(group):
            if "executor" in threading.current_thread().name:
                under_way.append(group)
                time.sleep(0.05)
                peaks.append(len(under_way))
                under_way.remove(group)
            return poll(group)

        monkeypatch.setattr(LocalGroup, "idle", slow_poll)
        with running(queues, concurrency=4, hooks=DjangoHooks()):
            until(lambda: len(peaks) > 10, "some polls")
        assert max(peaks) == 1

    def test_it_finds_new_jobs_due_jobs_and_expired_leases(self, store, make_queues):
        queues, starts = make_queues(*[{"NOTIFY": False, "RECLAIM_INTERVAL": 600}] * 30), []
        new, due, expired = (
            queue.task(lambda self: starts.append(states[0].empty_polls), name="t")
            for queue in queues[5::10]
        )
        due.enqueue(partition_key="a", delay=600)
        expired.enqueue(partition_key="a")
        expired.owner.lease(1, "dead")
        with running(queues, hooks=DjangoHooks(), poll_interval=0.2, backoff_interval=0.2) as run:
            states = run.internals.fetcher.queues
            until(lambda: all(one.empty_polls > 3 for one in states), "some polls")
            new.enqueue(partition_key="a")
            store.advance(due.owner.name, 600)
            store.lapse(expired.owner.name, "dead")
            polls = states[0].empty_polls
            until(lambda: len(starts) == 3, "the jobs")
        assert max(starts) - polls < 10

    @pytest.mark.stores("sqlite")
    def test_make_fair_only_polls_the_queues_that_have_work(self, make_queues):
        feeder = mock.Mock(worker_id="worker", hooks=NoHooks())
        feeds = [Feed(queue, feeder, mock.Mock()) for queue in make_queues(*[{}] * 4)]
        for feed in feeds[1:]:  # The first has been woken.
            feed.poll_at = 1.0
        put(feeds[1].queue.engine, "a")
        assert skip_idle(feeds) == feeds[2:]
        assert [feed.poll_at > 1.0 for feed in feeds] == [False, False, True, True]

    @pytest.mark.stores("sqlite")
    def test_sqlites_lock_is_only_checked_while_a_lease_depends_on_it(self, store, calls):
        engine = store.engine(cost="runtime")
        calls.watch(engine.store, "transact")
        assert (take(engine), calls["transact"]) == ([], 0)
        put(engine, "a")
        take(engine)
        calls.clear()
        changes = engine.store.read("SELECT total_changes()")
        assert (take(engine), calls["transact"]) == ([], 1)
        assert engine.store.read("SELECT total_changes()") == changes
        assert engine.idle_queues([engine]) == set()

    @pytest.mark.stores("postgres", "mariadb")
    @pytest.mark.parametrize("waiting", ["", "bb"], ids=["empty", "at its limit"])
    def test_an_empty_lease_takes_no_lock(self, store, waiting):
        engine = store.engine(cost="runtime", limit=1 if waiting else None)
        put(engine, "a", *waiting)
        take(engine)
        connection = connections[store.alias]
        last_locker = "SELECT xmax::text FROM vtrr_django_queuestate"
        before = connection.vendor == "postgresql" and engine.store.read(last_locker)
        with mock.patch.object(engine.store, "transact", side_effect=AssertionError):
            assert take(engine) == []
        assert not before or engine.store.read(last_locker) == before


class TestMaintenance:
    def test_its_queries_do_not_grow_with_idle_queues(self, store, make_queues, calls, monkeypatch):
        monkeypatch.setattr(idle._Times, "is_cleanup_minute", False)
        queues, counts = make_queues(*[{"RESERVE": 1}] * 13), []
        for group in (queues[:1], queues[1:]):
            (run := maintenance(group))()
            for queue in group:
                calls.watch(queue.engine, "reclaim")
            totals = QueueTotals.objects.using(store.history_alias)
            totals.update(sampled_at=ago(minutes=2), pruned_at=ago(minutes=2))
            with CaptureQueriesContext(connections[store.history_alias]) as queries:
                run(*STEPS.keys() - {"inventory"})
            counts.append(len(queries))
        assert counts[1] <= counts[0]
        assert calls["reclaim"] == 1

    def test_idle_queues_keep_their_statistics(self, store, make_queues, monkeypatch):
        monkeypatch.setattr(idle._Times, "is_cleanup_minute", False)
        queues, alias = make_queues(*[{"RESERVE": 1}] * 4), store.history_alias
        (run := maintenance(queues))()
        put(queues[1].engine, "a", delay=600)
        put(queues[2].engine, "a")
        put(queues[3].engine, "a")
        queues[3].lease(1, "worker")
        QueueTotals.objects.using(alias).update(sampled_at=None, reclaimed_at=None)
        for model in (QueueSample, WorkerSighting):
            model.objects.using(alias).delete()
        run("reclaim", "measure")
        samples = [QueueSample.objects.using(alias).get(queue=one.name) for one in queues]
        counts = [(one.scheduled, one.ready, one.leased, one.leases) for one in samples]
        assert counts == [(0, 0, 0, 0), (1, 0, 0, 0), (0, 1, 0, 0), (0, 0, 1, 1)]
        for queue in queues:
            assert queue.figures.totals().reclaimed_at is not None
            assert [one.worker_id for one in queue.figures.workers()] == ["worker"]
            assert queue.source.reserve._total == 12

    def test_a_queue_that_has_work_is_not_skipped(self, store, make_queues, calls):
        _, expired, stopped, locked, batched = queues = make_queues(*[{}] * 5)
        tasks = {queue: queue.task(lambda self: None, name="t") for queue in queues}
        (run := maintenance(queues))()
        for queue in (expired, stopped):
            job_id = tasks[queue].enqueue(partition_key="a")
            queue.lease(1, "dead")
        store.lapse(expired.name, "dead")
        stopped.stop(job_id)
        tasks[locked].using(lock="key", partition_key="a").enqueue()
        calls.watch(locked.locks, "repair")
        with batched.batch(partition_key="a") as batch:
            tasks[batched].enqueue(partition_key="a")
        batched.engine.purge()
        batched.engine.changed_batches.clear()  # Another process has ended the member.
        trackers = run()
        assert expired.depth().ready == calls["repair"] == 1
        assert list(trackers[2].monitor.requests) == [job_id]
        assert batched.find_batch(batch.id).finished_at is not None

    def test_a_queue_whose_batch_has_reopened_is_not_skipped(self, make_queues):
        *_, queue = queues = make_queues(*[{}] * 3)
        batch, _ = Tasks(queue).batch("ok")
        fail_next(queue)
        queue.finish_batches()
        queue.requeue()
        queue.engine.purge()
        queue.engine.changed_batches.clear()
        maintenance(queues)()
        assert (queue.find_batch(batch).run, queue.batches(unfinished=True)) == (2, [])

    @pytest.mark.stores("redis")
    def test_only_the_queues_with_finished_jobs_are_archived(self, make_queues, calls):
        *_, last = queues = make_queues(*[{}] * 3)
        put(last.engine, "a")
        last.ack(last.lease()[0])
        for queue in queues:
            calls.watch(queue.engine, "archive")
        maintenance(queues)("archive")
        assert (calls["archive"], last.depth().outbox) == (1, 0)

    def test_one_worker_prunes_and_takes_the_inventory(self, store, make_queue, calls):
        queue, alias = make_queue(), store.history_alias
        calls.watch(queue.engine, "prune_in_chunks")
        calls.watch(queue.engine, "inventory")
        workers = [maintenance([queue], name) for name in "abc"]
        for minutes in (1, 2):
            for run in workers:
                run("inventory", "prune")
            assert calls["prune_in_chunks"] == minutes
            assert calls["inventory"] == (minutes if store.name == "redis" else 0)
            QueueTotals.objects.using(alias).update(pruned_at=ago(minutes=1))
            StoreSighting.objects.using(alias).update(seen_at=ago(minutes=1))
            del workers[0]  # It has died.

    @pytest.mark.stores("sqlite")
    @pytest.mark.parametrize(("leased", "pruned", "count"), [(5, 1, 2), (60, 9, 0), (60, 10, 2)])
    def test_quiet_queues_are_pruned_less_often(self, make_queues, calls, leased, pruned, count):
        (run := maintenance(queues := make_queues({}, {})))()
        for queue in queues:
            calls.watch(queue.engine, "prune_in_chunks")
        QueueTotals.objects.update(leased_at=ago(minutes=leased), pruned_at=ago(minutes=pruned))
        run("prune")
        assert calls["prune_in_chunks"] == count


@pytest.mark.extended
@pytest.mark.stores("postgres", "redis")
def test_progress_in_thirty_queues_needs_few_connections(store, make_queues):
    queues, opened, done = make_queues(*[{}] * 30), set(), []

    def record(connection, **kwargs):
        if threading.current_thread() is not threading.main_thread():
            opened.add(connection)

    def report(self):
        self.progress(1, 2)
        job = current_job()
        until(lambda: get_queue(job.queue).find(job.id).progress, "the saved progress")
        done.append(Counter(one.alias for one in opened.copy() if one.connection is not None))

    for queue in queues:
        queue.task(report).enqueue(partition_key="a")
    connection_created.connect(record)
    with working(*queues, slots=4):
        until(lambda: len(done) == 30, "the jobs")
    assert 0 < max(counts[store.history_alias] for counts in done) < 12  # One more listens.
    # A stopping worker only waits five seconds for the last maintenance of all thirty.
    until(lambda: not any(one.connection for one in opened), "the connections to close")
