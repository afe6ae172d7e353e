"""Celery's features under make_fair(), on real workers.

Each ``Test`` class starts one worker, and runs the groups of tests that apply to its pool.
"""

import os
import signal
import socket
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import celery
import pytest
from billiard.exceptions import SoftTimeLimitExceeded, TimeLimitExceeded, WorkerLostError
from celery import chain, chord, group
from celery.exceptions import ChordError

from tests.contrib.celery.fair.project import tasks
from tests.contrib.celery.fair.project.tasks import add, total, work
from tests.contrib.celery.fair.site import COMPLETED, Start, outcome
from tests.races.waiting import until
from vtrr_django import tenant
from vtrr_django.contrib.celery import make_fair

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

FAIL, RETRY, CRASH = ["fail"], ["retry"], ["crash"]
MAX_TIMEOUTS = 2


class Worker:
    broker: str
    store: str
    pool: str
    arguments = ()

    @pytest.fixture(scope="class")
    @classmethod
    def site(cls, open_site):
        vtrr = {"TENANT_SCOPE": f"{tasks.__name__}.scope"}
        # Jobs that are leased ahead keep their order. With few of them, a small backlog is enough.
        config = {"MAX_TIMEOUTS": MAX_TIMEOUTS, "PREFETCH": 2}
        with open_site(cls.store, cls.broker, vtrr=vtrr, **config) as site:
            site.start_worker(cls.pool, "--task-events", *cls.arguments)
            yield site

    @pytest.fixture(autouse=True)
    def _show_log(self, site):
        """Add the worker's log to the report of a failed test."""
        start = len(site.worker.err)
        yield
        print(site.worker.err[start:])  # noqa: T201
        assert site.worker.running


class Results(Worker):
    def test_a_task_keeps_its_id_and_result(self, site, key):
        result = add.apply_async((2,), {"y": 3}, task_id=f"id-{key}")
        assert result.id == f"id-{key}"
        assert (outcome(result), result.state) == (5, "SUCCESS")
        [job] = site.history(1)
        assert (job.task_name, job.partition_key, job.delivery_count) == (add.name, key, 0)
        assert site.outcomes(1) == [COMPLETED]

    def test_update_state(self, site):
        result = work.delay("a", ["progress", flag := site.flag()])
        until(lambda: result.state == "PROGRESS", "the custom state")
        assert len(site.jobs("leased")) == 1
        Path(flag).touch()
        assert outcome(result) == "a"

    def test_ignore_completes_the_job_without_a_result(self, site):
        result = work.delay("a", ["ignore"])
        assert site.outcomes(1) == [COMPLETED]
        assert result.state == "PENDING"

    def test_the_request_has_the_headers_and_route(self, site):
        names = ("id", "headers", "delivery_info", "hostname")
        result = tasks.read_request.apply_async(names, headers={"trace": [1, "é"]}, priority=3)
        task_id, headers, route, hostname = outcome(result)
        assert (task_id, headers["trace"], hostname) == (result.id, [1, "é"], site.worker_name)
        assert (route["routing_key"], route["priority"]) == (site.plan.celery_queue("main"), 3)

    @pytest.mark.parametrize(
        ("serializer", "compression", "value"),
        [
            ("json", "gzip", datetime(2030, 1, 2, tzinfo=UTC).date()),
            ("pickle", None, {b"\0\xff"}),
            ("yaml", "bzip2", {1: "é"}),
        ],
        ids=["json", "pickle", "yaml"],
    )
    def test_serializers(self, site, serializer, compression, value):
        options = {"serializer": serializer, "compression": compression}
        result = tasks.describe.apply_async([value], {"name": value}, **options)
        assert outcome(result) == repr(((value,), {"name": value}))
        assert site.outcomes(1) == [COMPLETED]

    def test_message_protocol_1(self, site):
        app = site.new_app(task_protocol=1)
        make_fair(app, queues=site.plan.mapping)
        site.app.set_current()
        assert outcome(app.send_task(add.name, (1, 2), countdown=0.01)) == 3
        assert site.outcomes(1) == [COMPLETED]

    def test_an_unknown_task_fails(self, site):
        result = site.app.send_task("missing")
        assert site.outcomes(1) == ["NotRegistered"]
        assert type(outcome(result)).__name__ == "NotRegistered"

    def test_signals(self, site):
        result = work.delay("a", RETRY, FAIL)
        names = [name.removeprefix("task_") for (name,) in site.recorded("signal", result.id, 8)]
        expected = ["received", "prerun", "postrun"] * 2 + ["retry", "failure"]
        assert sorted(names) == sorted(expected)


class Canvas(Worker):
    """The number of jobs in the history shows that each task has inherited the tenant."""

    def test_chain(self, site):
        assert outcome(chain(add.s(1, 2), add.s(3), add.s(4))()) == 10
        first, second, third = site.history(3)
        assert (second.parent_id, third.parent_id) == (first.id, second.id)

    def test_group(self, site):
        result = group(add.s(number, 1) for number in range(3))()
        assert list(map(outcome, result.results)) == [1, 2, 3]
        assert site.outcomes(3) == [COMPLETED] * 3

    def test_chord(self, site):
        assert outcome(chord([add.s(1, 2), add.s(3, 4)])(total.s(), countdown=0)) == 10
        assert [job.task_name for job in site.history(3)] == [add.name, add.name, total.name]

    def test_a_chord_with_a_failed_task_calls_its_errback(self, site):
        body = total.s().on_error(work.si("errback"))
        assert isinstance(outcome(chord([work.s("a", FAIL)])(body, countdown=0)), ChordError)
        assert site.labels(2) == ["a", "errback"]

    def test_link(self, site):
        work.apply_async(["a"], link=work.s(), link_error=work.si("errback"))
        assert site.outcomes(2) == [COMPLETED] * 2
        assert site.labels() == ["a", "a"]

    def test_link_error(self, site, key):
        errbacks = [tasks.on_error.s(), work.si("errback")]
        result = work.apply_async(["a", FAIL], link=work.si("callback"), link_error=errbacks)
        assert site.outcomes(2) == ["ValueError", COMPLETED]
        assert site.labels() == ["a", "errback"]
        assert site.recorded("errback", key) == [(result.id, "ValueError")]

    def test_replace(self, site):
        assert outcome(chain(work.s("a", ["replace", add.s(1, 2)]), add.s(4))()) == 7
        assert site.outcomes(3) == [COMPLETED] * 3

    def test_a_task_that_a_task_sends(self, site, key):
        work.delay("parent", ["send", tasks.send_mail.s("child")])
        [parent], [child] = site.history(1), site.history(1, site.mail)
        assert (child.partition_key, child.parent_id) == (key, parent.id)

    def test_the_tenant_passes_through_a_queue_that_is_not_fair(self, site, key):
        plain = work.si("plain").set(queue=site.plan.celery_queue("plain"))
        assert outcome(chain(work.si("first"), plain, work.si("last"))()) == "last"
        assert [(start.tenant, start.scope) for start in site.starts()] == [(key, key)] * 3
        assert site.outcomes(2) == [COMPLETED] * 2

    def test_a_retry_on_a_queue_that_is_not_fair_has_the_scope(self, site, key):
        # Celery can save the first attempt's state after the retry's, so don't wait for the result.
        work.apply_async(["a", ["retry", 0.01]], queue=site.plan.celery_queue("plain"))
        assert [start.scope for start in site.starts(2)] == [key] * 2


class Scheduling(Worker):
    def test_a_retry_is_a_new_job_of_the_same_task(self, site):
        site.serialize_attempts()
        assert outcome(work.delay("a", RETRY, ["retry", 0.01])) == "a"
        assert [start.retries for start in site.starts()] == [0, 1, 2]
        jobs = site.history(3)
        assert [job.delivery_count for job in jobs] == [0, 1, 2]
        assert [job.parent_id for job in jobs] == [None, jobs[0].id, jobs[1].id]
        assert site.outcomes(3) == [COMPLETED] * 3

    @pytest.mark.slow  # It waits until the worker saves its statistics.
    def test_statistics_count_a_retry_as_a_retry(self, site):
        site.serialize_attempts()
        tasks.automatic.delay("a", FAIL, FAIL, FAIL)
        assert site.outcomes(2) == [COMPLETED, "ValueError"]
        figures, first = site.queue.figures, site.history()[0]
        [attempt] = until(lambda: figures.attempts(first.id), "the statistics")
        assert attempt.error_class == "builtins.ValueError"
        assert figures.tenants()[first.partition_key].retried == 1

    def test_a_retry_survives_the_rollback_that_it_causes(self, site):
        work.delay("a", ["retry in transaction", site.store.history_alias])
        assert [start.retries for start in site.starts(2)] == [0, 1]

    def test_requeuing_resets_the_retries(self, site):
        site.serialize_attempts()
        result = tasks.automatic.delay("a", FAIL, FAIL, FAIL)
        assert site.outcomes(2) == [COMPLETED, "ValueError"]
        failed = site.history()[1]
        assert site.queue.requeue(failed.id) == [failed.id]
        assert site.outcomes(3) == [COMPLETED] * 3
        assert [start.retries for start in site.starts()] == [0, 1, 0, 1]
        until(lambda: site.app.AsyncResult(result.id).successful(), "the new result")

    @pytest.mark.parametrize("protocol", [1, 2])
    def test_inspect_lists_a_scheduled_task_as_celery_does(self, site, key, protocol):
        eta = datetime.now(UTC) + timedelta(hours=1)
        plain, fair = (site.new_app(task_protocol=protocol) for _ in range(2))
        make_fair(fair, queues=site.plan.mapping)
        site.app.set_current()
        for app in (plain, fair):
            app.send_task(add.name, [1], {"y": "é" * 2000}, eta=eta, task_id=key)

        def entries():
            found = [one for one in site.control("scheduled") if one["request"]["id"] == key]
            return found if len(found) == 2 else None

        from_the_broker, from_the_store = until(entries, "both tasks")
        assert from_the_store == from_the_broker
        assert site.queue.cancel([job.id for job in site.jobs("scheduled")])

    def test_a_countdown_is_spent_in_the_store(self, site):
        work.apply_async(["later"], countdown=3600)
        assert site.queue.cancel([job.id for job in site.jobs("scheduled")])
        work.apply_async(["soon"], eta=(eta := datetime.now(UTC) + timedelta(seconds=0.1)))
        [job] = site.history(1)
        assert job.claimed_at >= eta
        assert site.labels() == ["soon"]

    def test_an_expired_task_is_revoked(self, site):
        with site.paused():
            expires = datetime.now(UTC) + timedelta(seconds=0.05)
            result = work.apply_async(["a"], expires=expires)
            until(lambda: datetime.now(UTC) > expires, "the expiry")
        assert site.outcomes(1) == ["TaskRevokedError"]
        assert "expired" in site.history()[0].reason
        assert (result.state, site.starts()) == ("REVOKED", [])

    def test_revoking_a_waiting_task(self, site):
        with site.paused():
            result = work.delay("a")
            site.control("revoke", task_id=result.id)
        assert site.outcomes(1) == ["TaskRevokedError"]
        assert (result.state, site.starts()) == ("REVOKED", [])

    @pytest.mark.parametrize(
        ("task", "requeue", "labels", "expected"),
        [
            ("late", True, ["a", "a"], COMPLETED),
            ("late", False, ["a"], "Reject"),
            ("work", True, ["a"], "Reject"),  # Celery has already acknowledged the message.
        ],
    )
    def test_reject(self, site, task, requeue, labels, expected):
        getattr(tasks, task).delay("a", ["reject", requeue])
        assert site.outcomes(1) == [expected]
        assert site.labels() == labels

    def test_a_task_that_requeues_its_message_sees_the_redelivery(self, site):
        tasks.late.delay("a", *[["reject once"]] * 3)
        assert (site.outcomes(1), site.labels()) == ([COMPLETED], ["a", "a"])

    def test_rate_limited_tasks_all_run(self, site):
        for number in range(4):
            tasks.throttled.delay(number)
        assert site.outcomes(4) == [COMPLETED] * 4
        assert sorted(site.labels()) == [0, 1, 2, 3]


class Tenants(Worker):
    def test_the_scope_surrounds_a_custom_call_and_hooks_see_the_tenant(self, site, key):
        result = tasks.hooked.delay("a")
        assert outcome(result) == {"wrapped": "a"}
        assert site.starts() == [Start(key, "a", key, 0)]
        assert site.recorded("hook", result.id, 4) == [
            ("before_start", key, None),
            ("call", key, key),
            ("on_success", key, None),
            ("after_return", key, None),
        ]

    def test_a_task_of_a_deleted_tenant_fails_without_running(self, site, key):
        with tenant(f"{key}-deleted"):
            result = tasks.hooked.delay("a")
        assert site.outcomes(1) == ["Discard"]
        assert (result.state, site.starts()) == ("FAILURE", [])
        hooks = [hook for hook, *_ in site.recorded("hook", result.id)]
        assert hooks == ["before_start", "on_failure", "after_return"]

    def test_the_next_task_has_neither_the_tenant_nor_its_scope(self, site, key):
        with site.in_order():
            outcome(work.delay("a", FAIL))
            with tenant(None):
                outcome(work.delay(f"{key}-held"))
                outcome(site.plain_app.send_task(work.name, [f"{key}-published"]))
        assert site.starts() == [Start(key, "a", key, 0)]
        without_tenant = site.recorded("start", None)
        assert (f"{key}-held", None, 0) in without_tenant
        assert (f"{key}-published", None, 0) in without_tenant

    def test_a_producer_without_make_fair_uses_the_broker(self, site, key):
        with site.paused():
            result = site.plain_app.send_task(work.name, ["a"], headers={"vtrr_tenant": key})
            assert outcome(result) == "a"
        assert site.starts() == [Start(key, "a", key, 0)]
        assert site.history() == []

    def test_priority_has_the_brokers_meaning(self, site):
        with site.in_order():
            with site.paused():
                for priority in (3, 9, 0, 6):
                    work.apply_async([priority], priority=priority)
            assert site.labels(4) == ([0, 3, 6, 9] if self.broker == "redis" else [9, 6, 3, 0])

    def test_a_backlog_does_not_starve_the_workers_other_queue(self, site):
        with site.in_order():
            with site.occupied(1):
                for task in [work] * 8 + [tasks.send_mail] * 8:
                    task.delay(task.name)
            # The backlog's queue holds all other slots, so all of the mail may go first.
            assert tasks.send_mail.name in site.labels(16)[:7]

    def test_jobs_that_were_leased_ahead_do_not_wait_behind_long_tasks(self, site):
        flag, slots = site.flag(), site.concurrency
        kinds = {"short": [], "long": [["wait", flag]], "ahead": []}
        labels = [(f"{kind} {number}", kind) for kind in kinds for number in range(slots)]
        with site.paused():
            for label, kind in labels:
                tasks.work.delay(label, *kinds[kind])
        site.starts(2 * slots)
        until(lambda: len(site.jobs()) == slots, "the jobs to be available to other workers")
        Path(flag).touch()
        assert site.outcomes(len(labels)) == [COMPLETED] * len(labels)
        assert sorted(site.labels()) == sorted(label for label, _ in labels)


class Concurrency(Worker):
    def test_a_running_task_is_not_repeated_when_its_lease_expires(self, site):
        result = work.delay("a", ["wait", flag := site.flag()])
        site.starts(1)
        site.expire_leases()
        assert site.outcomes(1) == ["WorkerLostError"]
        Path(flag).touch()
        assert outcome(result) == "a"
        assert site.labels() == ["a"]


class Processes(Worker):
    def test_events(self, site):
        """Celery can lose an event that another thread adds while it is sending its buffer."""
        app = site.new_app(task_send_sent_event=True)
        make_fair(app, queues=site.plan.mapping)
        site.app.set_current()
        events = []
        with app.connection_for_read() as connection, app.events.default_dispatcher() as sender:
            receiver = app.events.Receiver(connection, handlers={"*": events.append})
            with receiver.consumer_context(wakeup=False) as (consuming, *_):

                def received(kind, task_id=None):
                    if task_id is None:
                        sender.send(kind)
                    with suppress(socket.timeout):
                        consuming.drain_events(timeout=0.05)
                    return any((e["type"], e.get("uuid")) == (kind, task_id) for e in events)

                until(lambda: received("test-subscribed"), "the subscription")
                result = app.send_task(add.name, (1, 2))
                for kind in ("task-sent", "task-received", "task-started", "task-succeeded"):
                    until(lambda kind=kind: received(kind, result.id), kind)
        own = [event for event in events if event.get("uuid") == result.id]
        assert len(own) == 4
        assert {event["name"] for event in own if "name" in event} == {add.name}
        assert site.outcomes(1) == [COMPLETED]

    @pytest.mark.parametrize(
        ("limit", "error"),
        [("soft_time_limit", SoftTimeLimitExceeded), ("time_limit", TimeLimitExceeded)],
    )
    def test_time_limits(self, site, limit, error):
        result = work.apply_async(["a", ["wait", site.flag()]], **{limit: 0.3})
        assert isinstance(outcome(result), error)
        assert site.outcomes(1) == [error.__name__]

    def test_terminating_a_running_task(self, site):
        result = tasks.redelivered.delay("a", ["wait", site.flag()])
        site.starts(1)
        site.control("revoke", task_id=result.id, terminate=True)
        assert site.outcomes(1) == ["TaskRevokedError"]
        assert (result.state, site.labels()) == ("REVOKED", ["a"])

    @pytest.mark.parametrize("task", ["work", "late"])
    def test_a_crash_fails_the_task_and_its_errback_inherits_the_tenant(self, site, task):
        result = getattr(tasks, task).apply_async(["a", CRASH], link_error=work.si("errback"))
        assert isinstance(outcome(result), WorkerLostError)
        assert site.outcomes(2) == ["WorkerLostError", COMPLETED]
        assert site.labels() == ["a", "errback"]

    def test_reject_on_worker_lost_runs_the_task_again(self, site):
        assert outcome(tasks.redelivered.delay("a", CRASH)) == "a"
        assert site.outcomes(1) == [COMPLETED]
        assert (site.history()[0].delivery_count, site.labels()) == (1, ["a", "a"])

    def test_max_timeouts_stops_a_task_that_always_crashes(self, site):
        result = tasks.redelivered.delay("a", *[CRASH] * 10)
        assert isinstance(outcome(result), WorkerLostError)
        assert site.outcomes(1) == ["WorkerLostError"]
        assert [start.retries for start in site.starts()] == [0] * MAX_TIMEOUTS


class TestPrefork(Results, Canvas, Scheduling, Tenants, Concurrency, Processes):
    broker, store, pool = "redis", "postgres", "prefork"

    def test_the_worker_runs_the_installed_celery(self, site):
        assert f"v{celery.__version__} " in site.worker.out

    def test_a_duplicate_is_dropped_if_the_lease_expired_before_the_start(self, site):
        with site.occupied(2):  # This waits for the replacements of crashed processes.
            processes = site.control("stats")["pool"]["processes"]
        until(lambda: not site.queue.depth().leased, "the pool to be idle")
        try:
            for pid in processes:
                os.kill(pid, signal.SIGSTOP)
            result = work.delay("a")
            site.recorded("signal", result.id, 1)
            site.expire_leases()
            assert site.recorded("signal", result.id, 2) == [("task_received",)] * 2
        finally:
            for pid in processes:
                os.kill(pid, signal.SIGCONT)
        assert site.outcomes(1) == [COMPLETED]
        with site.occupied(2):  # Both deliveries have left the pool.
            assert site.labels() == ["a"]


class TestThreads(Results, Canvas, Scheduling, Tenants, Concurrency):
    broker, store, pool = "rabbitmq", "redis", "threads"

    def test_beat(self, site, key):
        entry = {"task": work.name, "schedule": 0.05, "options": {"headers": {"vtrr_tenant": key}}}
        schedule = {"beat_schedule": {"often": {**entry, "args": ["beat"]}}}
        with site.celery(
            "beat", "-s", str(site.folder / "schedule"), celery={**site.plan.celery, **schedule}
        ):
            assert site.outcomes(1)[0] == COMPLETED
        assert site.starts()[0] == Start(key, "beat", key, 0)


@pytest.mark.slow
class TestPreforkOnRabbitMQ(Results, Canvas, Scheduling, Tenants, Concurrency, Processes):
    broker, store, pool = "rabbitmq", "redis", "prefork"


@pytest.mark.slow
class TestThreadsOnRedis(Results, Canvas, Scheduling, Tenants, Concurrency):
    broker, store, pool = "redis", "postgres", "threads"


@pytest.mark.slow
class TestForkingOnSQLite(Results, Canvas, Scheduling, Tenants, Concurrency, Processes):
    """The worker forks after each task, while its threads have database connections."""

    broker, store, pool = "redis", "sqlite", "prefork"
    arguments = ("--max-tasks-per-child", "1")


@pytest.mark.slow
class TestForkingOnMariaDB(TestForkingOnSQLite):
    broker, store = "rabbitmq", "mariadb"


@pytest.mark.slow
class TestSolo(Results, Canvas, Scheduling, Tenants):
    broker, store, pool = "redis", "redis", "solo"


@pytest.mark.slow
class TestGevent(Results, Canvas, Scheduling, Tenants, Concurrency):
    broker, store, pool = "redis", "redis", "gevent"
