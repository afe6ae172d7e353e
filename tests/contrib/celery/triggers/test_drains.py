"""By default, a trigger runs several short jobs, and only their speed shows that."""

import os
import signal
from collections import Counter
from contextlib import contextmanager

import pytest

from tests.races.waiting import until
from vtrr_django.contrib.celery import pool
from vtrr_django.contrib.celery.broker import KILL
from vtrr_django.contrib.celery.triggers import ledger

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

JOBS = 300
PROJECT = "tests.contrib.celery.project"
ONLY_TRIGGERS = {"RECLAIM_INTERVAL": 3600}


@pytest.fixture
def start(open_site, monkeypatch):
    """Start a worker with the default settings for draining, and yield its site."""

    @contextmanager
    def start(*options, queues=("plain",), store="redis", broker="redis", wanted="", **settings):
        monkeypatch.setenv("VTRR_TEST_DRAINING", wanted)
        with open_site(store, broker, dict.fromkeys(queues, ONLY_TRIGGERS | settings)) as site:
            modules = f"{PROJECT}.draining" + (f",{PROJECT}.many" if "several" in wanted else "")
            if store in ("postgres", "mariadb"):  # On a busy machine, connecting outlasts a drain.
                site.plan.celery["db_reuse_max"] = 1000
            celerys_default = "--prefetch-multiplier", "4"
            site.process = site.worker("--include", modules, *celerys_default, *options)
            yield site

    return start


def enqueue(site, step=("end",), *, queue="plain", count=JOBS, tenants="abc"):
    """Enqueue jobs with the labels 0, 1, 2 and so on, which all start at once."""
    site.queue(queue).pause()
    for index, tenant in enumerate(tenants):
        labels = range(index, count, len(tenants))
        site.tasks[queue].queue(tenant, [{"args": [label, step]} for label in labels])
    site.queue(queue).resume()


def amid(site, *step, queue="plain"):
    """Let a job do a step amid a prefetch. Return its id, request id, pid and waiting jobs."""
    enqueue(site, ["amid", str(site.flag()), *step], queue=queue)
    [details] = site.heard("amid")
    return details


def runs(site):
    """Return how many jobs have started once, how many twice, and so on."""
    return Counter(Counter(site.journal.first_words("start")).values())


def wait_until_left(site, count, queue="plain"):
    def is_done():
        stats = site.queue(queue).engine.stats()
        return (stats.ready, stats.leased) == (0, count)

    until(is_done, f"only {count} jobs to be left")


def triggers(site):
    return site.process.err.count("] received")


def starts_between(site, earlier, later):
    """Count the jobs that started between two of the journal's entries."""
    entries = [(entry.what, *entry.words[:1]) for entry in site.journal.entries()]
    end = entries.index(later) if later else None
    return [what for what, *_ in entries[entries.index(earlier) : end]].count("start")


@pytest.mark.parametrize(
    ("kind", "wanted"),
    [("prefork", ""), ("prefork", "several"), ("threads", ""), ("solo", "")],
)
def test_each_job_has_its_own_request_signals_and_sentry_scope(start, kind, wanted):
    prefetch = "100" if kind == "threads" else "4"  # Otherwise, a thread pool idles.
    options = "-P", kind, "-c", "2", "--prefetch-multiplier", prefetch
    with start(*options, wanted=f"receivers {wanted}") as site:
        enqueue(site, ["set tenant"])
        ids = {words[3] for words in site.heard("start", count=JOBS)}
        until(lambda: ids <= set(site.journal.first_words("postrun")), "the last signal")
        assert len(ids) == JOBS > triggers(site)
        assert ids <= set(site.journal.first_words("prerun"))
        assert site.journal.said("inherited") == [(None, None)] * JOBS
        is_still_leased = dict(site.journal.said("postrun"))
        assert {is_still_leased[one] for one in ids} == {False}


@pytest.mark.parametrize("settings", [{}, {"DRAIN_SECONDS": 60}], ids=["default", "DRAIN_SECONDS"])
def test_a_soft_limit_interrupts_a_blocking_call(start, settings):
    with start("-c", "1", queues=["soft"], **settings) as site:
        job_id, request_id, *_ = amid(site, "block", queue="soft")
        assert site.end_of("soft", job_id) == "SoftTimeLimitExceeded"
        wait_until_left(site, 0, "soft")
        assert site.heard("failure") == [(request_id, "SoftTimeLimitExceeded")]
        assert runs(site) == {1: JOBS}


def test_celery_reports_a_hard_limit_under_the_jobs_own_request_id(start):
    with start("-c", "1", queues=["hard"]) as site:
        _, request_id, *_ = amid(site, "stubborn", queue="hard")
        site.process.wait_for(
            f"Hard time limit (2s) exceeded for {site.tasks['hard'].name}[{request_id}]"
        )
        wait_until_left(site, 1, "hard")
        assert runs(site) == {1: JOBS}


def test_earlier_jobs_do_not_use_up_a_jobs_time_limits(start):
    """The limits are 1 and 2 seconds. A longer drain than the default would exceed them."""
    with start("-c", "1", queues=["hard"], wanted="long_drains") as site:
        enqueue(site, ["sleep", 0.05], queue="hard", count=60)
        wait_until_left(site, 0, "hard")
        assert site.journal.said("failure") == []
        assert triggers(site) < 30


@pytest.mark.parametrize(
    ("option", "most"), [("--max-tasks-per-child=5", 5), ("--max-memory-per-child=1", 1)]
)
def test_a_process_is_replaced_as_often_as_without_drains(start, option, most):
    with start("-c", "2", option) as site:
        enqueue(site, count=4 * most)
        site.heard("end", count=4 * most)
        pids = Counter(entry.pid for entry in site.journal.entries() if entry.what == "start")
        assert max(pids.values()) <= most


@pytest.mark.parametrize("options", [["--task-events"], []], ids=["option", "Flower"])
def test_with_events_a_monitor_sees_each_job(start, options):
    with start("-c", "1", *options) as site, site.app.connection_for_read() as connection:
        succeeded = set()
        handlers = {"task-succeeded": lambda event: succeeded.add(event["uuid"])}
        receiver = site.app.events.Receiver(connection, handlers=handlers)
        with receiver.consumer_context(wakeup=False) as (listening, *_):
            listening.drain_events(timeout=30)  # A heartbeat shows that it has subscribed.
            if not options:
                assert site.app.control.enable_events(reply=True, limit=1, timeout=30)
            enqueue(site, count=30)
            ids = {words[3] for words in site.heard("start", count=30)}
            while not ids <= succeeded:
                listening.drain_events(timeout=30)
        assert len(ids) == 30
        assert ids <= succeeded


@pytest.mark.parametrize(
    ("queue", "wanted", "settings"),
    [
        ("requested", "", {}),
        ("plain", "task_received", {}),
        ("plain", "rate_limit", {}),
        ("plain", "", {"DRAIN_SECONDS": 0}),
    ],
    ids=["Request", "task_received", "rate_limit", "DRAIN_SECONDS=0"],
)
def test_each_job_has_a_message_if_the_project_acts_on_messages(start, queue, wanted, settings):
    with start("-c", "1", queues=[queue], wanted=wanted, **settings) as site:
        if wanted == "rate_limit":
            name = site.tasks[queue].name
            assert site.app.control.rate_limit(name, "500/s", reply=True, limit=1, timeout=30)
        enqueue(site, queue=queue, count=30)
        ids = [words[3] for words in site.heard("start", count=30)]
        assert [one for one in ids if f"[{one}] received" not in site.process.err] == []


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_other_queues_a_new_tenant_and_a_shutdown_do_not_wait_for_a_backlog(start, broker):
    """A quarter of a second is 25 of these jobs."""
    with start("-c", "1", queues=["plain", "other"], broker=broker) as site:
        enqueue(site, ["sleep", 0.01], count=3000, tenants="a")
        site.heard("start", count=100)
        assert triggers(site) < len(site.journal.said("start"))
        for queue in ("other", "plain"):
            site.enqueue(queue, queue, partition_key="new")
            site.journal.say("sent", queue)
            site.heard("start", queue)
            assert starts_between(site, ("sent", queue), ("start", queue)) <= 25
        site.process.terminate()
        site.process.end()
        assert starts_between(site, ("shutting down",), None) <= 1
        assert site.queue("plain").engine.stats().leased == 0
        assert site.triggers("plain") >= 1


@pytest.mark.parametrize("multiplier", ["1", "4"])
def test_two_busy_queues_take_turns_job_by_job(start, multiplier):
    with start("-c", "1", "--prefetch-multiplier", multiplier, queues=["plain", "other"]) as site:
        site.enqueue("plain", "first", ["wait", str(flag := site.flag())])
        site.heard("start", "first")
        site.tasks["other"].queue("a", [{"args": ["other", ["sleep", 0.06]]}] * 20)
        enqueue(site, ["sleep", 0.01], count=1000)
        flag.touch()
        site.heard("start", "other", count=20)
        labels = site.journal.first_words("start")
        last = max(index for index, label in enumerate(labels) if label == "other")
        assert last < 20 * 3  # A drain has about four of these jobs.


def test_no_trigger_drains_while_a_received_message_of_another_queue_waits(start):
    with start("-c", "1", "--prefetch-multiplier", "20", queues=["plain", "other"]) as site:
        site.enqueue("plain", "first", ["wait", str(flag := site.flag())])
        site.heard("start", "first")
        site.tasks["plain"].queue("a", [{"args": [label]} for label in range(JOBS)])
        until(lambda: triggers(site) == 1 + 8, "the queue's triggers to be received")
        site.enqueue("other", "other")
        until(lambda: triggers(site) == 1 + 8 + 1, "the other trigger to be received")
        flag.touch()
        site.heard("start", "other")
        assert site.journal.first_words("start").index("other") == 1 + 8


@pytest.mark.parametrize("store", ["redis", "sqlite", "postgres", "mariadb"])
def test_only_the_running_job_of_a_killed_process_counts_a_timeout(start, store):
    with start("-c", "1", store=store) as site:
        job_id, request_id, *_ = amid(site, "kill")
        wait_until_left(site, 1)
        assert site.heard("failure") == [(request_id, "WorkerLostError")]
        site.expire_leases("plain")
        site.queue("plain").reclaim_and_dispatch()
        assert site.end_of("plain", job_id) == "completed"
        assert runs(site) == {1: JOBS - 1, 2: 1}
        assert Counter(words[2] for words in site.journal.said("start")) == {0: JOBS, 1: 1}


@pytest.mark.parametrize("how", ["kill", "terminate"])
def test_a_process_that_ends_while_it_leases_counts_no_timeout(start, how):
    with start("-c", "1") as site:
        amid(site, f"{how} after leasing")
        wait_until_left(site, 0)
        assert runs(site) == {1: JOBS}
        assert len({entry.pid for entry in site.journal.entries() if entry.what == "start"}) == 2


def test_a_cold_shutdown_saves_and_releases_the_prefetch_of_a_long_job(start):
    with start("-c", "1") as site:
        amid(site, "block")
        site.process.signal(signal.SIGQUIT)
        site.process.end()
        stats, ended = site.queue("plain").engine.stats(), len(site.journal.said("end"))
        assert (stats.leased, stats.ready) == (1, JOBS - ended - 1)


def test_a_shutdown_waits_for_a_drain_that_is_leasing_but_not_for_its_job(monkeypatch):
    running = ledger.Entry(os.getpid(), "queue", "prefix", "id", "token", [], {}, 0.0, False)
    leasing = running._replace(running="", is_leasing=True)
    states = [[leasing], [leasing], [running], []]
    monkeypatch.setattr(ledger, "entries", lambda: states.pop(0))
    monkeypatch.setattr(ledger, "STOP_SECONDS", 60)
    monkeypatch.setattr(pool, "_shutting_down", bytearray(1))
    pool._on_cold_shutdown()
    assert states == [[]]


@pytest.mark.parametrize("how", ["pause", "throttle"])
def test_no_prefetched_job_starts_after_a_job_has_paused_the_queue(start, how):
    with start("-c", "1") as site:
        amid(site, how)
        until(lambda: not site.queue("plain").engine.stats().leased, "the jobs to be released")
        names = [entry.what for entry in site.journal.entries()]
        assert "start" not in names[names.index("amid") :]
        site.queue("plain").resume()
        wait_until_left(site, 0)
        assert runs(site) == {1: JOBS}


@pytest.mark.parametrize("how", ["wait", "freeze"])
def test_a_long_job_does_not_hold_the_others_of_its_prefetch(start, how):
    """A stopped process is like one whose job holds the GIL."""
    with start("-c", "2") as site:
        flag = site.flag()
        job_id, _, pid, _ = amid(site, *(["wait", str(flag)] if how == "wait" else ["freeze"]))
        wait_until_left(site, 1)
        flag.touch()
        os.kill(pid, signal.SIGCONT)
        assert site.end_of("plain", job_id) == "completed"
        site.idle("plain")
        assert runs(site) == {1: JOBS}
        assert site.journal.said("log") == []


def test_a_long_job_can_be_inspected_and_signalled_by_its_request_id(start):
    with start("-c", "1", queues=["longsoft"]) as site:
        site.app.control.time_limit(site.tasks["longsoft"].name, 600, 900, reply=True, limit=1)
        job_id, request_id, *_ = amid(site, "block", queue="longsoft")

        def active_ids():
            replies = site.app.control.inspect(limit=1).active() or {}
            return [task["id"] for tasks in replies.values() for task in tasks]

        until(lambda: active_ids() == [request_id], "the worker to report the job")
        site.app.control.revoke(request_id, terminate=True, signal="SIGUSR1")
        assert site.end_of("longsoft", job_id) == "SoftTimeLimitExceeded"


def test_long_jobs_still_run_together_after_prefetches_have_used_up_a_limit(start):
    with start("-c", "2", PARTITION_LIMIT=2) as site:
        tasks = [{"args": [label]} for label in range(JOBS)]
        site.tasks["plain"].queue("a", [*tasks, *({"args": [one, ["meet"]]} for one in "xy")])
        site.heard("end", count=JOBS + 2)
        assert runs(site) == {1: JOBS + 2}


def test_an_outage_amid_a_prefetch_repeats_no_job(start):
    with start("-c", "1") as site:
        flag = site.flag()
        amid(site, "lose the store", str(flag))
        site.heard("refused", count=2)
        flag.touch()
        wait_until_left(site, 0)
        assert runs(site) == {1: JOBS}


def test_failures_and_retries_amid_prefetches(start):
    with start("-c", "2") as site:
        kinds = [[["end"]]] * 7 + [[["raise", "Wanted"]], [["retry", 0], ["end"]]]
        tasks = [{"args": [label, *kinds[label % 9]]} for label in range(180)]
        ids = site.tasks["plain"].queue("a", tasks)
        assert Counter(site.end_of("plain", one) for one in ids) == {"completed": 160, "Wanted": 20}
        assert runs(site) == {1: 160, 2: 20}
        assert len(set(site.heard("failure", count=20))) == 20


def test_a_forced_stop_spares_the_job_that_a_drain_has_reached_since(start):
    with start("-c", "1", RECLAIM_INTERVAL=0.1) as site:
        flag = site.flag()
        job_id, _, pid, waiting = amid(site, "wait", str(flag))
        running = site.queue("plain").engine.lease_tokens([job_id])[job_id]
        site.app.control.broadcast(KILL, {"token": waiting[0]})
        site.app.control.broadcast(KILL, {"token": running})
        site.process.wait_for("WorkerLostError")
        assert site.process.err.count(f"Killing pool process {pid}") == 1
