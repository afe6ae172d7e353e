"""What a schedule enqueues, and when."""

import threading
from datetime import timedelta
from zoneinfo import ZoneInfo

import pytest
from django.core.management import call_command
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from tests.backend import tasks as django_tasks
from tests.backend.conftest import connect  # noqa: F401 - a fixture
from tests.contract.jobs import put
from tests.contract.stores import every_store
from tests.queues.schedules.helpers import fired, tick
from tests.races.roles import Note
from tests.races.threads import Background
from vtrr_django import Queue
from vtrr_django.backend import using
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.health import check_health
from vtrr_django.queues.schedules import run
from vtrr_django.testing import fire_schedule, run_jobs

pytestmark = pytest.mark.stores("sqlite")


def health(queue):
    [finding] = [one for one in check_health([queue]).queues[0].findings if one.id == "schedules"]
    return finding.status, finding.facts["failed"], finding.facts["overdue"]


def two_tenants():
    return ["a", "b"]


@every_store
def test_each_time_fires_once_and_an_outage_only_fires_the_newest(queue, clock):
    queue.schedule("s", Note(), every=timedelta(minutes=5))
    assert fired(queue) == []
    assert queue.scheduler.tick() <= 5
    clock.advance(minutes=5)
    assert (fired(queue), fired(queue)) == ([("", "01 12:05")], [])
    clock.advance(days=3, minutes=7)
    assert (fired(queue), fired(queue)) == ([("", "04 12:10")], [])


@pytest.mark.extended
def test_tenants_have_their_own_time_zones_and_new_zones_are_found(queue, clock):
    tenants = [(1, ZoneInfo("Asia/Tokyo")), ("2", "")]
    queue.schedule("s", Note(), cron="0 3 * * *", timezone="Europe/Berlin", tenants=lambda: tenants)
    assert fired(queue) == []
    tenants.append((3, "Australia/Sydney"))
    found = {
        hours: jobs for hours in range(1, 25) if clock.advance(hours=1) or (jobs := fired(queue))
    }
    assert found == {5: [("3", "01 17:00")], 6: [("1", "01 18:00")], 13: [("2", "02 01:00")]}


def test_a_changed_expression_does_not_fire_for_a_time_that_has_passed(queue, clock):
    queue.schedule("s", Note(), cron="0 3 * * *")
    tick(queue)
    clock.advance(hours=5)
    upgraded = Queue(queue.name)
    upgraded.schedule("s", Note(), cron="0 14 * * *")
    assert fired(upgraded) == []
    clock.advance(days=1)
    assert fired(upgraded) == [("", "02 14:00")]


@every_store
def test_pausing_skips_times_but_not_a_requested_run(queue, clock):
    schedule = queue.schedule("s", Note(), every=3600, tenants=f"{__name__}.two_tenants")
    schedule.pause()
    clock.advance(hours=1, minutes=20)
    assert fired(queue) == []
    schedule.run_now()
    assert (fired(queue), fired(queue)) == ([("a", "01 13:20"), ("b", "01 13:20")], [])
    clock.advance(hours=1)
    schedule.resume()
    assert fired(queue) == []
    clock.advance(hours=1)
    assert fired(queue) == [("a", "01 15:00"), ("b", "01 15:00")]


@pytest.mark.stores("sqlite", "redis")
def test_a_tenant_with_an_unfinished_job_or_a_full_backlog_is_skipped(make_queue, clock):
    queue = make_queue(PARTITION_BACKLOG={"full": 1}, SHARES=lambda key: 1 / (key != "broken"))
    tenants = ["busy", "full", "broken"]
    queue.schedule("s", Note(), every=60, tenants=lambda: tenants, skip_if_running=True)
    put(queue.engine, "full", delay=3600)
    queue.pause("busy")
    tick(queue)
    for minute in ("01", "02"):
        clock.advance(minutes=1)
        assert fired(queue) == [("broken", f"01 12:{minute}")]
    queue.resume("busy")
    assert fired(queue) == [("busy", "01 12:01")]


def test_a_schedule_shares_no_key_with_other_schedules_or_requests(queue, clock):
    task = queue.task(lambda self: None, unique="until_started")
    for name, skip in (("one", True), ("two", True), ("three", False)):
        queue.schedule(name, task, every=60, partition_key="a", skip_if_running=skip).read()
    for _ in range(2):
        clock.advance(minutes=1)
        tick(queue)
        task.enqueue(partition_key="a")
    assert queue.depth().ready == 4


@pytest.mark.stores("postgres")
def test_an_open_transaction_with_a_jobs_key_does_not_block_maintenance(queue, clock):
    task = queue.task(lambda self: None, unique="until_finished")
    queue.schedule("s", task, every=60, partition_key="a").read()
    clock.advance(minutes=1)
    with transaction.atomic(using=queue.config.database):
        task.enqueue(partition_key="a")
        Background(queue.scheduler.tick).result()
        assert queue.scheduler.is_busy
    assert len(fired(queue)) == 1


def test_a_spread_gives_each_tenant_the_same_delay_every_time(queue, clock):
    queue.schedule("s", Note(), every=3600, tenants=lambda: range(40), spread=600, expires=5)
    tick(queue)
    runs = []
    for _ in range(2):
        clock.advance(hours=1)
        tick(queue)
        jobs = queue.jobs("scheduled").jobs
        runs.append({j.partition_key: (j.ready_at - j.enqueued_at).total_seconds() for j in jobs})
        for job in jobs:
            expires = load_options(job.payload)["expires"]
            assert expires == pytest.approx(runs[-1][job.partition_key] + 5)
        queue.purge()
    assert runs[0] == runs[1]
    assert {delay // 200 for delay in runs[0].values()} == {0, 1, 2}


@pytest.mark.extended
def test_a_slow_function_delays_no_other_schedule_and_keeps_its_claim(queue, clock):
    calls, proceed, other = [], threading.Event(), Queue(queue.name)

    def slow():
        calls.append(1)
        assert proceed.wait(60)
        return ["slow"]

    for worker in (queue, other):
        worker.schedule("slow", Note(), every=3600, tenants=slow)
        worker.schedule("quick", Note(), every=20)
    queue.schedules["slow"].run_now()
    clock.advance(seconds=1)
    try:
        for _ in range(6):
            queue.scheduler.tick()
            other.scheduler.tick()
            clock.advance(seconds=20)
        assert (queue.depth().ready, other.scheduler.is_busy) == (5, False)
        queue.scheduler.close(0)
        other.scheduler.tick()
        assert other.scheduler.is_busy
    finally:
        proceed.set()
    tick(queue)
    assert ([key for key, _ in fired(other) if key], len(calls)) == (["slow"], 2)


def test_a_failing_function_is_reported_and_retried(queue, clock, caplog):
    results = [[("a", "UTC"), ("b", "Mars/Olympus"), None], ["a"]]
    schedule = queue.schedule("s", Note(), every=3600, tenants=lambda: 1 / len(results))
    tick(queue)
    queue.measure("worker")
    clock.advance(hours=1)
    assert (fired(queue), health(queue)) == ([], ("warning", 1, 0))
    assert "Must return tenant keys" in caplog.text
    schedule.tenants = lambda: results.pop(0)
    clock.advance(seconds=9)
    assert fired(queue) == []
    clock.advance(seconds=1)
    assert fired(queue) == [("a", "01 13:00")]
    assert schedule.rows.get().reason.endswith("'Mars/Olympus'. Skipped tenants: 2.")
    clock.advance(hours=1)
    assert (fired(queue), schedule.rows.get().reason) == ([("a", "01 14:00")], "")


def test_health_warns_until_a_worker_has_fired_an_overdue_schedule(make_queue):
    queue = make_queue()
    schedule = queue.schedule("s", Note(), every=60)
    assert health(queue) == ("warning", 0, 1)
    tick(queue)
    assert health(queue) == ("ok", 0, 0)
    past = schedule.now() - timedelta(minutes=5)
    schedule.rows.update(handled_until=past, active_since=past)
    queue.measure("a worker that cannot fire it")
    assert health(queue) == ("warning", 0, 1)
    tick(queue)
    assert health(queue) == ("ok", 0, 0)


@pytest.mark.extended
@pytest.mark.parametrize(("command", "left"), [("vtrr_reclaim", 3), ("burst", 0)])
def test_short_lived_processes_finish_a_run(queue, clock, monkeypatch, command, left):
    monkeypatch.setattr(run, "CHUNK", 1)
    monkeypatch.setattr("vtrr_django.worker.supervisor.FIRST_RECLAIM_SECONDS", 60)

    @queue.handler
    def note(message: Note):
        pass

    queue.schedule("s", note, kwargs={"number": 1}, every=60, tenants=lambda: list("abc")).read()
    clock.advance(minutes=1)
    if command == "burst":
        assert queue.worker(burst=True).run().succeeded == 3
    else:
        call_command(command, verbosity=0)
    assert queue.depth().ready == left


def test_django_tasks_get_their_arguments_signal_and_result(queue, clock, settings, connect):  # noqa: F811
    settings.TASKS = {"default": django_tasks.FAIR, "immediate": django_tasks.IMMEDIATE}
    task = using(django_tasks.foreign, backend="default", queue_name=queue.name, priority=7)
    queue.schedule("s", task, every=60, tenants=two_tenants).read()
    results = []
    connect("task_enqueued", lambda task_result, **_: results.append(task_result))
    clock.advance(minutes=1)
    tick(queue)
    run_jobs(queue)
    for result in results:
        result.refresh()
    assert sorted((r.return_value, r.task.priority) for r in results) == [("a", 7), ("b", 7)]


def test_the_test_helper_fires_now_and_raises_errors(queue):
    calls = []
    task = queue.task(lambda self, size: calls.append(self.request.vtrr_job.partition_key * size))
    queue.schedule("s", task, args=[2], cron="@yearly", tenants=two_tenants, spread=3600)
    queue.schedule(
        "broken", task.using(priority=1), kwargs={"size": 1}, every=9, tenants=lambda: 1 / 0
    )
    assert len({*fire_schedule("s", queue), *fire_schedule("s", queue.name)}) == 4
    run_jobs(queue)
    assert sorted(calls) == ["aa", "aa", "bb", "bb"]
    with pytest.raises(ZeroDivisionError):
        fire_schedule("broken", queue)


def test_a_queue_without_schedules_never_reads_their_table(queue):
    with CaptureQueriesContext(connection) as queries:
        call_command("vtrr_reclaim", verbosity=0)
        check_health([queue])
    assert len(queries) > 0
    assert not [query for query in queries if "schedulestate" in query["sql"]]
