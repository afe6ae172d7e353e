"""Jobs under a real ``celery worker``.

Each ``Test`` class here and in ``test_threads.py`` starts one worker and runs the groups of tests
that apply to its pool and store. A job takes one step for each attempt; see ``project/tasks.py``.
"""

import json
import uuid
from datetime import date, timedelta

import pytest
from django.conf import settings

from tests.races.waiting import until
from vtrr_django.domain.job import NewJob
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

CONCURRENCY = 4
SHORT_LEASE = {"LEASE_SECONDS": 2, "RECLAIM_INTERVAL": 0.25}
RETRY_ONCE = {"RETRY": {"max_retries": 1, "base_delay": 0.1, "jitter": False}}
DRAIN = {"DRAIN_SECONDS": 600, "MAX_CONCURRENCY": 1}

# The part of a name before the hyphen selects the task's options in project/tasks.py.
QUEUES = {
    **{name: {} for name in ("plain", "auto", "autonever", "always", "woven", "soft", "lost")},
    **{name: {} for name in ("async", "asyncauto", "asyncsoft", "marking")},
    **dict.fromkeys(("short", "always-short", "late", "hard"), SHORT_LEASE),
    **dict.fromkeys(("killed", "asynckilled"), SHORT_LEASE),
    **dict.fromkeys(("policy", "never"), RETRY_ONCE),
    **dict.fromkeys(("drain", "soft-drain", "asyncsoft-drain"), DRAIN),
    "fair": {"MAX_CONCURRENCY": CONCURRENCY, "RECLAIM_INTERVAL": 3600},
    "limited": {"PARTITION_LIMIT": 1},
    "autolater": {},
    "traced": {"RECLAIM_INTERVAL": 3600},
    "swept": {"RECLAIM_INTERVAL": 0.3},
    "polled": {"CELERY_QUEUE": None},
}

# The (retries, timeouts) that a job sees in each attempt.
ONCE = [(0, 0)]
RETRIED = [(0, 0), (1, 0)]
RETRIED_TWICE = [(0, 0), (1, 0), (2, 0)]
RECLAIMED = [(0, 0), (0, 1)]
RETRY_RECLAIMED = [(0, 0), (1, 0), (1, 1)]

OK, SOFT = "completed", "SoftTimeLimitExceeded"
END, FAIL, KILL, EXIT = ["end"], ["raise", "Wanted"], ["kill"], ["raise", "SystemExit"]
LINGER = ["sleep", 0.3]  # Gives a duplicate retry the time to start.


def check(site, *cases):
    """Run ``(queue, steps, attempts, result)`` cases concurrently. Return their labels."""
    labels = [f"{queue} {steps} {uuid.uuid4().hex[:6]}" for queue, steps, *_ in cases]
    labelled = list(zip(labels, cases, strict=True))
    ids = {label: site.enqueue(queue, label, *steps) for label, (queue, steps, *_) in labelled}
    for label, (queue, _, attempts, result) in labelled:
        assert site.end_of(queue, ids[label]) == result, label
        assert site.starts(label) == attempts, label
        assert site.counts(queue, ids[label]) == attempts[-1], label
    return labels


def run_many(site, queue, label, steps):
    """Enqueue one job for each step in a single call, and return their results."""
    tasks = [{"args": [label, step]} for step in steps]
    ids = site.tasks[queue].queue(partition_key="a", tasks=tasks)
    return [site.end_of(queue, job_id) for job_id in ids]


def store_without_trigger(site, queue, *args, task_name=None):
    job = NewJob(
        id=str(uuid.uuid4()),
        task_name=task_name or site.tasks[queue].name,
        payload=json.dumps({"args": args, "kwargs": {}}),
    )
    site.queue(queue).engine.enqueue([job], {})
    return job.id


class AnyPool:
    @pytest.fixture(scope="class")
    @classmethod
    def site(cls, open_site):
        store, broker, pool = cls.deployment
        with open_site(store, broker, QUEUES) as site:
            # A thread pool acknowledges messages late, so it idles unless it can prefetch.
            prefetch = "100" if pool == "threads" else "1"
            site.worker("-P", pool, "-c", str(CONCURRENCY), "--prefetch-multiplier", prefetch)
            yield site

    def test_outcomes(self, site):
        check(
            site,
            ("plain", [END], ONCE, OK),
            ("plain", [FAIL], ONCE, "Wanted"),
            ("plain", [["raise", "Unloadable"]], ONCE, "Unloadable"),
            ("plain", [["raise", "MemoryError"]], ONCE, "MemoryError"),
            ("plain", [["raise", "Ignore"]], ONCE, OK),
            ("always", [["raise", "Discard"]], ONCE, "Discard"),
            ("always", [["raise", "Reject"]], ONCE, "Reject"),
            ("always", [["raise", "ValidationError"]], ONCE, "ValidationError"),
            ("never", [FAIL], ONCE, "Wanted"),
            ("async", [END], ONCE, OK),
            ("async", [FAIL], ONCE, "Wanted"),
            ("async", [["raise", "Discard"]], ONCE, "Discard"),
            ("async", [["cancelled"]], ONCE, "CancelledError"),
        )
        check(site, ("plain", [LINGER], ONCE, OK))
        assert site.all_up()

    @pytest.mark.extended
    def test_retries_and_snoozes(self, site):
        check(
            site,
            ("policy", [FAIL], RETRIED, "Wanted"),
            ("always", [["snooze once", str(site.flag())]], ONCE * 2, OK),
            ("async", [["snooze once", str(site.flag())]], ONCE * 2, OK),
            ("plain", [["retry", 0.1], END], RETRIED, OK),
            ("plain", [["retry", 0.1, False], END], RETRIED, OK),
            ("plain", [["retry and catch it"], END], RETRIED, OK),
            ("plain", [["retry twice"], LINGER], RETRIED, OK),
            ("plain", [["retry or raise"]], RETRIED, "Wanted"),
            ("auto", [FAIL, END], RETRIED, OK),
            ("auto", [["retry and raise"], LINGER], RETRIED, OK),
            ("async", [["retry and clean up"], END], RETRIED, OK),
            ("async", [["retry", 0.1, False], END], RETRIED, OK),
            ("async", [["retry or raise"]], RETRIED, "Wanted"),
            ("asyncauto", [FAIL, END], RETRIED, OK),
            ("asyncauto", [["retry and raise"], LINGER], RETRIED, OK),
            ("drain", [["retry", 0.1], END], RETRIED, OK),
        )

    def test_a_retry_does_not_log_an_exception_that_the_task_caught(self, site):
        job_id = site.enqueue("plain", "private", ["catch and retry"], END)
        [(_, _, text)] = site.heard("attempt log", job_id, count=1)
        assert "private" not in text

    @pytest.mark.extended
    def test_retries_and_failures_are_logged_with_the_task_and_tenant(self, site):
        task = site.tasks["plain"]
        job_id = task.enqueue("logged", ["retry or raise"], partition_key="acme")
        assert site.end_of("plain", job_id) == "Wanted"
        lines = site.heard("attempt log", job_id, count=2)
        assert sorted(level for _, level, _ in lines) == ["ERROR", "WARNING"]
        assert all(task.name in text and "acme" in text for _, _, text in lines)

    @pytest.mark.extended
    def test_soft_time_limits(self, site):
        caught, _, _, cancelled = check(
            site,
            ("soft", [["patient"]], ONCE, OK),
            ("soft", [["sleep", 30]], ONCE, SOFT),
            ("asyncsoft", [["patient"]], ONCE, OK),
            ("asyncsoft", [["sleep", 30]], ONCE, SOFT),
        )
        assert (caught, True) in site.journal.said("soft"), "both exception classes catch it"
        assert (cancelled,) in site.journal.said("cleaned")

    @pytest.mark.extended
    def test_triggers_run_each_job_of_a_backlog_once_without_a_reclaim(self, site):
        assert run_many(site, "fair", "backlog", [END] * 48) == [OK] * 48
        assert len(site.starts("backlog")) == 48
        site.idle("fair")

    @pytest.mark.extended
    @pytest.mark.parametrize("queue", ["plain", "async", "drain"])
    def test_context_does_not_leak_between_jobs(self, site, queue):
        label, count = f"{queue} context", CONCURRENCY + 1
        assert run_many(site, queue, label, [["context"]] * count) == [OK] * count
        clean = (label, settings.LANGUAGE_CODE, settings.TIME_ZONE, "nobody")
        assert site.heard("context", label) == [clean] * count

    def test_job_does_not_see_who_sent_its_trigger(self, site):
        store_without_trigger(site, "traced", "traced", ["origin"])
        trigger = site.app.send_task(
            site.tasks["traced"].name,
            queue=site.plan.name_of("traced"),
            headers={"user": "alice", "headers": {"user": "alice"}},  # Sentry nests its headers.
            root_id="root",
            parent_id="parent",
        )
        assert site.heard("origin") == [("traced", False, trigger.id, None)]

    def test_coroutine_sees_its_request_in_every_thread(self, site):
        job_id = site.enqueue("async", "request", ["request"])
        assert site.heard("seen", "request") == [("request", [job_id], 2)]

    @pytest.mark.extended
    def test_custom_base_class(self, site):
        [label] = check(site, ("woven", [FAIL], ONCE, "Wanted"))
        assert site.heard("called") == [(label, FAIL)]
        assert site.heard("hook") == [("Wanted", [label, FAIL])]
        steps = [["retry", 2000], ["retry or raise", 2], END]  # The base class shortens the delay.
        [label] = check(site, ("woven", steps, RETRIED_TWICE, OK))
        causes = sorted(cause for _, cause in site.heard("retry hook", label, count=2))
        assert causes == ["NoneType", "Wanted"]

    def test_unknown_task_is_postponed(self, site):
        queue = site.queue("never")
        job_id = store_without_trigger(site, "never", "unknown", task_name="not.here")
        queue.reclaim_and_dispatch()
        until(lambda: queue.stats()["scheduled"] == 1, "the job to be postponed")
        assert queue.cancel(job_id) == [job_id]

    def test_reject_with_requeue_postpones_the_job_without_using_an_attempt(self, site):
        queue = site.queue("never")
        job_id = site.enqueue("never", "rejected", ["raise", "Requeue"])
        until(lambda: queue.stats()["scheduled"] or not queue.job(job_id), "the job's outcome")
        assert [(job.id, job.delivery_count) for job in queue.jobs("scheduled").jobs] == [
            (job_id, 0)
        ]
        assert queue.cancel(job_id) == [job_id]

    @pytest.mark.extended
    def test_retry_gets_the_original_arguments(self, site):
        """The job mutates them, and they resemble the type markers of Celery's JSON."""
        rows = [{"__type__": kind, "__value__": "2026-11-29"} for kind in ("datetime", "unknown")]
        given = rows, {"nested": [3]}
        [label] = check(site, ("plain", [["retry and spoil", *given]], RETRIED_TWICE, OK))
        assert site.heard("given", label) == [(label, *given)] * 3

    @pytest.mark.extended
    def test_a_retry_message_keeps_argument_types_and_the_expiry(self, site):
        typed = site.enqueue("plain", "typed", *[["retry with a date", date(2026, 1, 2)]] * 2)
        task = next(iter(site.queue("plain").runnables.values()))
        expiring = task.using(partition_key="b", expires=1).enqueue(
            "expiring", ["retry by message", 1], END
        )
        assert site.end_of("plain", typed) == OK
        assert site.end_of("plain", expiring) == "JobExpired"
        assert len(site.starts("expiring")) <= 1

    def test_countdown_beyond_the_visibility_timeout(self, site):
        queue = site.queue("always")
        job_id = site.enqueue("always", "tomorrow", ["retry by message", 99999])
        if site.plan.broker.startswith("amqp"):  # RabbitMQ has no visibility timeout.
            site.wait_for_lease("always", job_id, timedelta(seconds=99999))
        else:
            until(lambda: queue.stats()["scheduled"] == 1, "the retry to be stored")
            assert queue.cancel(job_id) == [job_id]
        assert site.starts("tomorrow") == ONCE

    @pytest.mark.extended
    @pytest.mark.parametrize(("queue", "step"), [("limited", ["retry", 2000]), ("autolater", FAIL)])
    def test_a_retry_waits_in_the_queue(self, site, queue, step):
        waiting = site.enqueue(queue, f"{queue} waits", step)
        until(lambda: site.queue(queue).stats()["scheduled"] == 1, "the retry to be stored")
        assert site.end_of(queue, site.enqueue(queue, "next")) == OK
        assert site.starts(f"{queue} waits") == ONCE
        assert site.queue(queue).cancel(waiting) == [waiting]

    @pytest.mark.extended
    def test_a_retry_has_the_header_of_a_base_class_or_an_earlier_retry(self, site):
        retry, report = ["retry", 0], ["report the header"]
        labels = check(
            site,
            ("marking", [retry, report], RETRIED, OK),
            ("plain", [["retry by message", 0], retry, report], RETRIED_TWICE, OK),
        )
        assert sorted(site.journal.said("header")) == [(label, 1) for label in labels]

    @pytest.mark.extended
    @pytest.mark.parametrize("queue", ["plain", "limited"])
    def test_retry_keeps_its_message_id_and_headers(self, site, queue):
        [label] = check(site, (queue, [["retry with a header"]], RETRIED, OK))
        assert len(set(site.message_ids(label))) == 1

    @pytest.mark.extended
    def test_retry_message_from_vtrr_queue_0_1_is_run(self, site):
        name = site.tasks["plain"].name
        site.send(name, task_payload={"task_name": name, "args": ["old"], "kwargs": {}})
        site.heard("end", "old")
        assert site.starts("old") == ONCE

    @pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")
    def test_periodic_enqueue_that_is_delivered_twice(self, site):
        queue, task = site.queue("polled"), site.tasks["polled"]
        given = {"queue": queue.name, "task": task.name, "partition_key": "a", "args": ["periodic"]}
        for count in (1, 2):
            site.send("vtrr_queue.enqueue", task_id="m1", **given)
            site.heard("state", "m1", "SUCCESS", count=count)
        run_jobs(queue)
        assert site.starts("periodic") == ONCE

    @pytest.mark.extended
    def test_periodic_reclaim_runs_a_job_without_a_trigger(self, site):
        queue = site.queue("autonever")
        job_id = store_without_trigger(site, "autonever", "forgotten")
        site.send(f"vtrr_queue.reclaim.{queue.name}")
        assert site.end_of("autonever", job_id) == OK
        until(lambda: queue.figures.totals().beat_at, "the reclaim to be recorded")


class ConcurrentPool:
    @pytest.mark.extended
    def test_due_retry_waits_while_its_tenant_is_at_the_limit(self, site):
        flag = site.flag()
        tasks = [
            {"args": ["due retry", ["retry", 0], END]},
            {"args": ["holder", ["wait", str(flag)]]},
        ]
        retried, _ = site.tasks["limited"].queue(partition_key="full", tasks=tasks)
        site.heard("start", "holder")
        for _ in range(2):  # These triggers would run the retry if the limit allowed it.
            check(site, ("limited", [END], ONCE, OK))
        attempts = site.starts("due retry")
        flag.touch()
        assert site.end_of("limited", retried) == OK
        assert (attempts, site.starts("due retry")) == (ONCE, RETRIED)

    @pytest.mark.extended
    def test_retry_runs_although_the_reply_to_its_renewal_was_lost(self, site):
        job_id = site.enqueue("plain", "unanswered", ["retry without a reply"])
        assert site.end_of("plain", job_id) == OK
        assert (site.starts("unanswered"), site.warned(job_id)) == ([(0, 0), (1, 0)], True)

    def test_retry_that_is_delivered_twice_runs_once(self, site):
        flag = site.flag()
        job_id = site.enqueue("plain", "twice", ["retry delivered twice"], ["wait", str(flag)])
        until(lambda: site.warned(job_id) or len(site.starts("twice")) > 2, "the second delivery")
        flag.touch()
        assert site.end_of("plain", job_id) == OK
        assert site.starts("twice") == RETRIED
        assert site.counts("plain", job_id) == (1, 0)

    @pytest.mark.extended
    def test_retry_waits_for_the_previous_attempt_to_finish(self, site):
        flag = site.flag()
        job_id = site.enqueue("plain", "cleans", ["retry and clean up slowly", str(flag)], END)
        site.heard("cleaning", "cleans")
        for _ in range(3):  # A retry that had been sent would run before these.
            check(site, ("plain", [END], ONCE, OK))
        attempts = site.starts("cleans")
        flag.touch()
        assert site.end_of("plain", job_id) == OK
        assert (attempts, site.starts("cleans")) == (ONCE, RETRIED)

    @pytest.mark.extended
    @pytest.mark.parametrize(
        ("step", "event", "states"),
        [
            ("wait and retry by message", "start", ["IGNORED"]),
            ("send retry slowly", "sending", ["IGNORED", "RETRY"]),
        ],
    )
    def test_retry_of_a_reclaimed_job_is_dropped(self, site, step, event, states):
        first, second = site.flag(), site.flag()
        job_id = site.enqueue("lost", step, [step, str(first)], ["wait", str(second)])
        site.heard(event, step)
        site.expire_leases("lost")
        site.queue("lost").reclaim_and_dispatch()
        site.heard("start", step, count=2)
        first.touch()
        ended = site.heard("state", site.message_ids(step)[0], count=len(states))
        second.touch()
        assert site.end_of("lost", job_id) == OK
        assert site.starts(step) == RECLAIMED
        assert sorted(state for _, state in ended) == states
        assert site.warned(job_id)

    @pytest.mark.extended
    def test_busy_worker_sends_triggers_for_other_jobs(self, site):
        flag = site.flag()
        busy = site.enqueue("swept", "busy", ["wait", str(flag)])
        site.heard("start", "busy")
        assert site.end_of("swept", store_without_trigger(site, "swept", "due")) == OK
        flag.touch()
        assert site.end_of("swept", busy) == OK


class SingleProcessPool:
    def test_jobs_that_exit_or_pass_their_hard_limit_run_again(self, site):
        check(
            site,
            ("hard", [["stubborn retry"], END], RECLAIMED, OK),
            ("short", [EXIT, END], RECLAIMED, OK),
        )

    def test_max_retries_of_one_job_does_not_apply_to_the_next(self, site):
        for limit in (3, 0):
            attempts = [(number, 0) for number in range(limit + 1)]
            check(site, ("auto", [["retry or raise", limit]], attempts, "Wanted"))
        check(site, ("auto", [FAIL], RETRIED_TWICE, "Wanted"))

    def test_earlier_attempts_are_recorded(self, site):
        wanted = "tests.contrib.celery.project.tasks.Wanted"
        cases = [
            ("plain", site.enqueue("plain", "why", ["retry", 0], END), [""]),
            ("plain", site.enqueue("plain", "why", ["retry or raise"]), [wanted]),
            ("auto", site.enqueue("auto", "why", FAIL), [wanted, wanted]),
            ("policy", site.enqueue("policy", "why", FAIL), [wanted]),
        ]

        def recorded(queue, job_id, count):
            attempts = site.queue(queue).figures.attempts
            until(lambda: len(attempts(job_id)) >= count, "the attempts to be recorded")
            return attempts(job_id)

        for queue, job_id, errors in cases:
            found = recorded(queue, job_id, len(errors))
            assert [one.error_class for one in found] == errors
            assert all(one.worker_id and one.reason for one in found)
            assert all(one.reason == "Wanted: why" for one in found if one.error_class)


class PreforkPool:
    @pytest.mark.extended
    def test_jobs_whose_process_dies_run_again(self, site):
        check(
            site,
            ("killed", [["stubborn"], END], RECLAIMED, OK),
            ("asynckilled", [["stubborn"], END], RECLAIMED, OK),
            ("always-short", [EXIT, END], RECLAIMED, OK),
            ("short", [["retry and exit"], END], RECLAIMED, OK),
            ("short", [KILL, END], RECLAIMED, OK),
        )

    @pytest.mark.slow
    def test_killed_retries_and_late_acknowledgements(self, site):
        check(
            site,
            ("short", [["retry twice"], KILL, END], RETRY_RECLAIMED, OK),
            ("late", [["retry by message", 0], KILL, END], RETRY_RECLAIMED, OK),
            ("late", [KILL, END], RECLAIMED, OK),
        )

    @pytest.mark.extended
    def test_retry_goes_through_the_store_if_the_broker_is_down(self, site):
        steps = [["retry without a broker", then] for then in ("throw", "return", "raise")]
        check(site, *[("plain", [step, END], RETRIED, OK) for step in steps])

    @pytest.mark.slow
    def test_lease_is_renewed_while_maintenance_hangs(self, site):
        flag, queue = site.flag(), site.queue("short")
        job_id = site.enqueue("short", "long", ["hang upkeep", str(flag)])
        site.heard("hangs", "long")
        expiries = set()
        until(
            lambda: expiries.add(queue.job(job_id).lease_expires_at) or len(expiries) > 2,
            "two renewals",
        )
        flag.touch()
        assert site.end_of("short", job_id) == OK
        assert site.starts("long") == ONCE

    @pytest.mark.extended
    def test_soft_limit_does_not_interrupt_saving_an_outcome(self, site):
        cases = [(queue, [["limit at the end"]], ONCE, OK) for queue in ("plain", "auto")]
        labels = check(site, *cases * CONCURRENCY)
        assert dict(site.journal.said("limit")) == dict.fromkeys(labels, "kept out")

    @pytest.mark.extended
    def test_each_job_of_a_drain_has_a_clean_request(self, site):
        assert run_many(site, "drain", "drained", [["leave on the request"]] * 12) == [OK] * 12
        assert site.journal.said("found") == [("drained", None, 0)] * 12
        assert len(set(site.message_ids("drained"))) == 12

    @pytest.mark.extended
    def test_draining_reports_a_failure_to_celery(self, site):
        assert run_many(site, "drain", "fails", [FAIL, END]) == ["Wanted", OK]
        ends = [site.heard("state", message)[0][1] for message in site.message_ids("fails")]
        assert sorted(ends) == ["FAILURE", "SUCCESS"]

    @pytest.mark.slow
    def test_draining_applies_time_limits_to_each_job(self, site):
        cancelled = site.enqueue("asyncsoft-drain", "cancelled", ["sleep", 30])
        caught = site.enqueue("asyncsoft-drain", "caught", ["patient"])
        steps = [["sleep", 0.1]] * 11 + [["sleep", 30]]
        assert run_many(site, "soft-drain", "limited", steps) == [OK] * 11 + [SOFT]
        assert site.end_of("asyncsoft-drain", cancelled) == SOFT
        assert site.end_of("asyncsoft-drain", caught) == OK
        assert ("cancelled",) in site.journal.said("cleaned")


class DatabaseStore:
    @pytest.mark.extended
    def test_retry_in_a_broken_transaction(self, site):
        check(site, ("plain", [["retry from a broken transaction"], END], RETRIED, OK))

    @pytest.mark.extended
    @pytest.mark.parametrize("step", ["retry in a transaction", "retry and leave a transaction"])
    def test_retry_extends_the_lease_despite_a_rollback(self, site, step):
        job_id = site.enqueue("plain", step, [step, 2000])
        site.wait_for_lease("plain", job_id, timedelta(seconds=2000))


class TestPreforkOnSQLite(AnyPool, ConcurrentPool, PreforkPool, DatabaseStore):
    deployment = "sqlite", "redis", "prefork"


@pytest.mark.slow
class TestPreforkOnRedis(AnyPool, ConcurrentPool, PreforkPool):
    deployment = "redis", "redis", "prefork"


@pytest.mark.slow
class TestPreforkOnPostgresAndRabbitMQ(AnyPool, ConcurrentPool, PreforkPool, DatabaseStore):
    deployment = "postgres", "rabbitmq", "prefork"

    @pytest.mark.parametrize("queue", ["soft", "soft-drain"])
    def test_soft_limit_leaves_the_connection_usable(self, site, queue):
        steps = [["query until the limit", seconds] for seconds in (0.001, 0.01, 600)]
        labels = check(site, *[(queue, [step], ONCE, OK) for step in steps])
        assert [site.heard("sessions", label)[0][1] for label in labels] == [1] * 3


@pytest.mark.slow
class TestSoloOnSQLite(AnyPool, SingleProcessPool, DatabaseStore):
    deployment = "sqlite", "redis", "solo"
