"""Workers that stop, crash or lose a server, and workers with special options."""

from pathlib import Path

import pytest

from tests.contrib.celery.fair.project import tasks
from tests.contrib.celery.fair.project.tasks import Tripwire, add, work
from tests.contrib.celery.fair.site import COMPLETED, outcome
from tests.races.faults import RedisServer
from tests.races.waiting import until
from vtrr_django import tenant
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.ids import new_job_ids

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

PREFORK, THREADS = ("postgres", "redis", "prefork"), ("redis", "rabbitmq", "threads")


def setups(*quick):
    """Run a test with both pools. Only the given ones run in CI."""
    params = [
        pytest.param(*setup, marks=[] if setup in quick else [pytest.mark.slow])
        for setup in (PREFORK, THREADS)
    ]
    return pytest.mark.parametrize(("store_name", "broker", "pool"), params)


def deliver_without_starting(site):
    """Give the worker a message that its rate limit holds back. Return the task's result."""
    with tenant("first of the hour"):
        outcome(tasks.hourly.delay("first"))
        site.history(1)
    result = tasks.hourly.delay("not started")
    site.recorded("signal", result.id, 1)
    return result


@setups(PREFORK)
def test_after_sigkill_only_tasks_that_may_repeat_or_never_started_run(
    open_site, store_name, broker, pool
):
    with open_site(store_name, broker) as site:
        worker = site.start_worker(pool)
        deliver_without_starting(site)
        work.delay("started", ["wait", site.flag()])
        tasks.late.delay("late", ["wait", site.flag()])
        work.delay("waiting")
        site.starts(2)
        worker.kill()
        site.expire_leases()
        site.start_worker(pool)
        assert site.outcomes(4) == [COMPLETED, "WorkerLostError", COMPLETED, COMPLETED]
        assert sorted(site.labels()) == ["late", "late", "not started", "started", "waiting"]

        site.queue.requeue()
        assert site.outcomes(4) == [COMPLETED] * 4
        assert (site.starts()[-1].label, site.starts()[-1].retries) == ("started", 0)


@pytest.mark.slow
def test_max_timeouts_counts_starts_instead_of_expired_leases(open_site):
    with open_site("redis", "redis", MAX_TIMEOUTS=1) as site:
        work.delay("not started")
        # This one comes last, because it runs alone after its expired lease.
        tasks.late.delay("late", ["wait", site.flag()])
        assert len(site.queue.lease(2)) == 2
        site.expire_leases()
        worker = site.start_worker("prefork")
        site.starts(2)
        assert site.outcomes(1) == [COMPLETED]
        worker.kill()
        site.expire_leases()
        site.start_worker("prefork")
        assert site.outcomes(2) == [COMPLETED, "WorkerLostError"]
        assert sorted(site.labels()) == ["late", "not started"]


@pytest.mark.slow
def test_a_worker_warns_of_a_queue_that_celery_does_not_declare(open_site):
    with open_site("redis", "redis") as site:
        declared = {site.plan.celery_queue("main"): {}}
        celery = {**site.plan.celery, "task_queues": declared}
        worker = site.start_worker("solo", queues=("main",), celery=celery)
        assert f"names the Celery queue {site.plan.celery_queue('mail')!r}" in worker.err


def test_rerun_after_crash(open_site):
    with open_site("redis", "redis") as site:
        options = {"fair": {"rerun_after_crash": True}}
        worker = site.start_worker("prefork", **options)
        steps = [["crash"], ["wait", site.flag()]]
        result = work.apply_async(["a", *steps], link_error=work.si("errback"))
        site.starts(2)
        worker.kill()
        assert result.state == "PENDING"
        site.expire_leases()
        site.start_worker("prefork", **options)
        assert outcome(result) == "a"
        assert (site.history(1)[0].timeouts, site.labels()) == (1, ["a"] * 3)


@pytest.mark.parametrize("max_timeouts", [1, 2])
def test_a_task_that_crashes_a_threads_pool_fails_no_other_job(open_site, key, max_timeouts):
    def has_ended():
        return not worker.running or len(site.history()) == 4

    with open_site("postgres", "redis", MAX_TIMEOUTS=max_timeouts) as site:
        work.delay("guilty", *[["crash", 0.2]] * 9)
        for number in range(3):
            with tenant(f"{key}-{number}"):
                work.delay("innocent", *[["sleep", 0.4]] * 9)
        while len(site.history()) < 4:
            site.expire_leases()
            worker = site.start_worker("threads", "-c", "4", fair={"rerun_after_crash": True})
            until(has_ended, "a crash, or the last outcome")
        assert site.outcomes(4) == ["WorkerLostError", COMPLETED, COMPLETED, COMPLETED]
        assert site.labels().count("guilty") == max_timeouts + 1


def test_a_gevent_pool_starts_no_task_after_sigterm(open_site):
    with open_site("redis", "redis") as site:
        worker, flag = site.start_worker("gevent"), site.flag()
        for number in range(6):
            work.delay(number, ["wait", flag])
        site.starts(2)
        worker.terminate()
        worker.wait_for("Warm shutdown")
        Path(flag).touch()
        assert (worker.end().status, sorted(site.labels())) == (0, [0, 1])


def test_a_gevent_pool_acknowledges_a_message_whose_task_ends_after_sigterm(open_site):
    with open_site("redis", "redis") as site:
        worker, flag = site.start_worker("gevent"), site.flag()
        tasks.late.apply_async(["last", ["wait", flag]], queue=site.plan.celery_queue("plain"))
        site.starts(1)
        worker.terminate()
        worker.wait_for("Warm shutdown")
        Path(flag).touch()
        assert (worker.end().status, site.published("plain")) == (0, [])


@setups(THREADS)
def test_a_warm_shutdown_finishes_running_tasks_and_releases_the_others(
    open_site, store_name, broker, pool, key
):
    with open_site(store_name, broker) as site:
        worker, flag = site.start_worker(pool), site.flag()
        deliver_without_starting(site)
        for number in range(6):
            work.delay(number, ["wait", flag])
        site.starts(2)
        worker.terminate()
        worker.wait_for("Warm shutdown")
        until(lambda: len(site.jobs("leased")) == 2, "the other jobs to be released")
        Path(flag).touch()
        assert worker.end().status == 0
        assert (site.outcomes(2), sorted(site.labels())) == ([COMPLETED] * 2, [0, 1])
        assert [(job.delivery_count, job.timeouts) for job in site.jobs()] == [(0, 0)] * 5
        statistics = site.queue.figures.tenants([key])[key]
        assert (statistics.completed, statistics.failed) == (2, 0)
        assert statistics.worker_seconds > 0


def test_a_shutdown_waits_for_statistics_that_are_being_saved(open_site):
    with open_site("sqlite", "redis") as site:
        add.delay(1, 2)
        worker = site.start_worker("solo", "-I", "tests.contrib.celery.project.slow_statistics")
        worker.wait_for("Saving statistics.")
        worker.terminate()
        worker.end()
        assert site.queue.figures.totals().counts["leases"] == 1


def test_a_worker_only_runs_the_queues_that_it_consumes(open_site):
    with open_site("redis", "redis") as site:
        site.start_worker("threads", queues=("mail",))
        result = work.delay("main")
        outcome(tasks.send_mail.delay("mail"))
        site.history(1, site.mail)
        assert len(site.jobs()) == 1
        site.control("add_consumer", queue=site.plan.celery_queue("main"))
        assert outcome(result) == "main"


def test_a_worker_survives_messages_that_it_cannot_use(open_site, tmp_path, key):
    with open_site("sqlite", "redis", celery={"accept_content": ["json"]}) as site:
        site.start_worker("prefork")
        work.apply_async([Tripwire(tmp_path / "loaded")], serializer="pickle")
        work.apply_async(["bad header"], headers={"timelimit": 7})
        payload = '{"args": [], "kwargs": {}, "options": {"celery": "{}"}}'
        job = NewJob(id=new_job_ids(1)[0], task_name=work.name, payload=payload, partition_key=key)
        site.queue.engine.enqueue([job], {})
        work.delay("a")
        assert [found == COMPLETED for found in site.outcomes(4)] == [False, False, False, True]
        assert "accept_content" in site.history()[0].reason
        assert not (tmp_path / "loaded").exists()


@pytest.mark.parametrize("pool", ["prefork", pytest.param("threads", marks=pytest.mark.slow)])
def test_losing_the_broker_neither_loses_nor_repeats_a_task(open_site, own_redis, pool):
    broker = own_redis()
    with open_site("postgres", "redis", celery={"broker_url": broker.url()}) as site:
        worker = site.start_worker(pool)
        forgotten = deliver_without_starting(site)
        work.delay("running", ["wait", flag := site.flag()])
        site.starts(1)
        broker.kill()
        worker.wait_for("Connection to broker lost")
        work.delay("sent without a broker")
        broker.start()
        # Celery drops the messages that it has not started when it reconnects.
        assert site.recorded("signal", forgotten.id, 2) == [("task_received",)] * 2
        Path(flag).touch()  # The pool of Celery 5.4 has forgotten this task.
        assert site.outcomes(2) == [COMPLETED] * 2
        assert site.labels() == ["running", "sent without a broker"]


@pytest.mark.slow
@pytest.mark.parametrize(("store_name", "pool"), [("redis", "threads"), ("postgres", "prefork")])
def test_a_retry_waits_for_a_store_that_is_down(open_site, own_redis, store_name, pool, key):
    server = own_redis({"appendonly": "yes"}) if store_name == "redis" else None
    with open_site(store_name, "redis", **({"URL": server.url()} if server else {})) as site:
        site.start_worker(pool)
        site.serialize_attempts()
        result = work.delay("a", ["wait and retry", flag := site.flag()])
        site.starts(1)
        with (RedisServer(server) if server else site.store.server()).away():
            Path(flag).touch()
            site.recorded("retrying", key, 1)
            assert outcome(site.plain_app.send_task(add.name, (1, 2))) == 3
            site.worker.wait_for("navailable")
            assert not result.ready()
        assert outcome(result) == "a"
        assert site.outcomes(2) == [COMPLETED] * 2
