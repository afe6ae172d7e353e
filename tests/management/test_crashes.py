"""``vtrr_worker`` with jobs that crash or hang beside other tenants' jobs.

Leases last an hour here, so a job that waited for one to expire would fail its test.
"""

import signal
from datetime import timedelta
from itertools import product
from unittest.mock import Mock

import pytest

from tests import services
from tests.app import tasks
from tests.management.manage import call_worker, is_running, start_worker
from tests.management.output import numbers
from tests.races.waiting import until
from vtrr_django.domain.job import LEASE_TIMEOUT
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues import recovery
from vtrr_django.worker.channel import Death

# The queue's name is fixed, so Redis needs a server that no other test process uses.
pytestmark = [pytest.mark.extended, pytest.mark.disrupts_store, pytest.mark.stores("sqlite")]
slow = pytest.mark.slow

REASONS = {
    "segfault": "SIGSEGV",
    "kill": "SIGKILL",
    "exit": "status 0",
    "regex": "hard time limit",
    "block": "hard time limit",
}


class Site:
    def __init__(self, store, folder, settings):
        self.store, self.folder, self.settings = store, folder, settings
        self.log, self.bad_log, self.go = folder / "log", folder / "bad", folder / "go"
        self.logged = folder / "log.written"  # The log itself exists before it has its line.
        self.configure()

    def configure(self, **config):
        config = {"LEASE_SECONDS": 3600, "MAX_TIMEOUTS": 2, **config}
        self.settings.VTRR = {"QUEUES": {"default": self.store.settings(**config)}}

    def worker(self, *arguments):
        """Start a parent that forks its processes. It only has one with --max-memory."""
        options = ("--poll-interval=0.05", "--max-memory=100G")
        return call_worker(*options, *arguments, vtrr=self.settings.VTRR)

    def command(self, *arguments):
        """Start manage.py, whose processes are new interpreters."""
        return start_worker(
            self.folder, "--poll-interval=0.05", *arguments, vtrr=self.settings.VTRR
        )

    def good(self, count=1, tenant="good", after=()):
        item = {"args": [str(self.log), [str(path) for path in after]]}
        return tasks.record.queue(tenant, [item] * count)

    def bad(self, how, tenant="bad", after=()):
        task = tasks.hang if how in ("regex", "block") else tasks.crash
        after = [str(path) for path in after]
        return task.enqueue(how, str(self.bad_log), after, partition_key=tenant)

    def runs(self, log=None):
        log = log or self.log
        return [line.split() for line in log.read_text().splitlines()] if log.exists() else []

    def ended(self, model):
        tasks.default.archive()
        return {job.id: job for job in model.objects.using(tasks.default.config.database)}

    def assert_programs_ended(self):
        pids = [int(pid) for run in self.runs(self.bad_log) for pid in run]
        until(lambda: not any(map(is_running, pids)), "the programs to end", 30)


@pytest.fixture
def site(store, tmp_path, settings):
    return Site(store, tmp_path, settings)


@pytest.mark.parametrize(
    ("store", "how", "processes"),
    [
        ("sqlite", "segfault", 1),
        *(
            pytest.param(*case, marks=slow)
            for case in product(["postgres", "redis"], ["segfault", "regex"], [1, 2])
        ),
    ],
    indirect=["store"],
)
def test_a_crash_fails_only_the_guilty_job(site, how, processes):
    site.configure(MAX_TIMEOUTS=1)
    running = [site.good(tenant=name, after=[site.go])[0] for name in "abcd"[: 2 * processes]]
    with site.command("--concurrency=3", f"--processes={processes}") as worker:
        until(lambda: len(site.runs()) == len(running), lambda: worker.err)
        guilty = site.bad(how)
        until(lambda: site.ended(FailedJob), lambda: worker.err)
        site.go.touch()
        until(lambda: len(site.ended(CompletedJob)) == len(running), lambda: worker.err)
        site.assert_programs_ended()
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 0
    [failed] = site.ended(FailedJob).values()
    assert (failed.id, failed.error_class) == (guilty, LEASE_TIMEOUT)
    assert REASONS[how] in failed.reason
    assert how != "segfault" or "in _misbehave" in failed.traceback
    assert ("replace --concurrency with --processes" in worker.err) == (how == "segfault")


@pytest.mark.parametrize("how", ["kill", pytest.param("exit", marks=slow)])
def test_jobs_run_alone_if_the_guilty_one_is_unknown(site, how):
    site.configure(MAX_TIMEOUTS=1)
    [innocent] = site.good(after=[site.go])
    guilty = site.bad(how, after=[site.logged])
    with site.worker("--concurrency=2", "--burst") as worker:
        until(lambda: site.ended(FailedJob), lambda: worker.err)
        site.go.touch()
        assert worker.end().status == 0
    assert REASONS[how] in site.ended(FailedJob)[guilty].reason
    assert list(site.ended(CompletedJob)) == [innocent]
    assert [timeouts for _, _, timeouts in site.runs()] == ["0", "1"]


@pytest.mark.parametrize("how", [pytest.param("segfault", marks=slow), "regex"])
def test_the_rest_of_a_batch_runs_once_without_a_timeout(site, how):
    site.configure(MAX_TIMEOUTS=1)
    good = site.good(40)  # Batches grow to ten jobs, so the next job is in the middle of one.
    guilty = site.bad(how, tenant="good")
    good += site.good(35)
    with site.worker("--burst") as worker:
        ended = worker.end()
    assert ended.status == 0, ended.err
    assert sorted((job, timeouts) for job, _, timeouts in site.runs()) == [(j, "0") for j in good]
    assert sorted(site.ended(CompletedJob)) == good
    assert REASONS[how] in site.ended(FailedJob)[guilty].reason
    site.assert_programs_ended()


@slow
def test_a_job_that_ignores_a_stop_request_ends_at_its_hard_limit(site):
    guilty = site.bad("block", after=[site.go])
    with site.worker("--burst") as worker:
        until(lambda: tasks.default.find(guilty).status == "running", lambda: worker.err)
        assert tasks.default.stop(guilty) == "requested"
        site.go.touch()
        assert worker.end().status == 0
    job = tasks.default.find(guilty)
    assert (job.stopped, job.timeouts, len(site.runs(site.bad_log))) == (True, 1, 1)


def test_a_burst_runs_a_crashing_job_until_max_timeouts(site):
    site.configure(MAX_TIMEOUTS=3)
    guilty = site.bad("segfault")
    with site.worker("--burst") as worker:
        ended = worker.end()
    assert (ended.status, numbers(ended.out)) == (0, [3, 3]), ended.err
    assert site.ended(FailedJob)[guilty].timeouts == len(site.runs(site.bad_log)) == 3


def test_without_max_timeouts_a_job_that_crashes_waits_for_its_lease_to_expire(site):
    site.configure(MAX_TIMEOUTS=None)
    guilty = site.bad("segfault")
    with site.worker("--burst") as worker:
        assert worker.end().status == 0
    job = tasks.default.job(guilty)
    assert (job.state.name, site.ended(FailedJob)) == ("LEASED", {})
    site.store.advance("default", 3601)
    assert tasks.default.reclaim() == 1
    assert tasks.default.job(guilty).state.name == "READY"


def test_other_jobs_start_and_finish_while_a_job_is_stuck(site):
    site.configure(MAX_TIMEOUTS=1)
    [running] = site.good(after=[site.go])
    guilty = site.bad("block", after=[site.logged])
    with site.worker("--concurrency=2") as worker:
        worker.wait_for("hard time limit")
        [new] = site.good()
        until(lambda: new in site.ended(CompletedJob), lambda: worker.err, 30)
        site.go.touch()
        until(lambda: guilty in site.ended(FailedJob), lambda: worker.err)
        site.assert_programs_ended()
    assert [(job, timeouts) for job, _, timeouts in site.runs()] == [(running, "0"), (new, "0")]
    assert running in site.ended(CompletedJob)


@slow
def test_a_stuck_job_does_not_keep_sqlite_locked(site):
    site.configure(MAX_TIMEOUTS=1)
    [running] = site.good(after=[site.go])
    with site.worker("--concurrency=2") as worker:
        until(site.runs, lambda: worker.err)
        tasks.hang_in_transaction.enqueue(str(site.go), partition_key="bad")
        until(lambda: running in site.ended(CompletedJob), lambda: worker.err, 30)
    assert len(site.runs()) == 1


@slow
def test_stuck_jobs_leave_a_limited_number_of_processes_behind(site):
    site.configure(MAX_TIMEOUTS=1)
    with site.worker("--concurrency=2") as worker:
        for count in range(1, 4):
            site.good(after=[site.go])
            until(lambda count=count: len(site.runs()) == count, lambda: worker.err)
            site.bad("block", tenant=f"bad{count}")
            until(lambda count=count: worker.err.count("cannot be stopped") == count, "the limit")
        pids = [int(pid) for _, pid, _ in site.runs()[:3]]
        until(lambda: list(map(is_running, pids)) == [False, True, True], lambda: worker.err, 30)
        site.go.touch()
        until(lambda: len(site.ended(CompletedJob)) == 3, lambda: worker.err)
    assert {timeouts for _, _, timeouts in site.runs()} == {"0"}


@slow
def test_a_stopping_worker_still_ends_a_job_that_hangs_in_c(site):
    guilty = site.bad("regex")
    with site.worker() as worker:
        worker.wait_for_file(site.bad_log)
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 0
    job = tasks.default.job(guilty)
    assert (job.state.name, job.timeouts) == ("READY", 1)


@slow
def test_a_job_that_holds_the_gil_long_before_its_limit_moves_to_its_own_process(site):
    services.need_proc()
    site.configure(LEASE_SECONDS=4, RECLAIM_INTERVAL=0.1, MAX_TIMEOUTS=5)
    [innocent] = site.good(after=[site.go])
    guilty = tasks.crash.enqueue(
        "regex", str(site.bad_log), [str(site.logged)], partition_key="bad"
    )
    with site.worker("--concurrency=2") as worker:
        until(lambda: len(site.runs(site.bad_log)) == 2, lambda: worker.err)
        site.go.touch()
        until(lambda: innocent in site.ended(CompletedJob), lambda: worker.err)
        expiry = tasks.default.job(guilty).lease_expires_at
        later = expiry + timedelta(seconds=4)
        until(lambda: tasks.default.job(guilty).lease_expires_at > later, "renewals")
        assert tasks.default.job(guilty).timeouts == 1
        worker.signal(signal.SIGTERM)
        worker.wait_for("is stopping")
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 128 + signal.SIGTERM
    assert tasks.default.job(guilty).state.name == "READY"
    site.assert_programs_ended()


def test_a_tenant_whose_jobs_all_crash_stops_interrupting_others(site):
    site.configure(MAX_TIMEOUTS=1)
    [innocent] = site.good(after=[site.go])
    with site.worker("--concurrency=2") as worker:
        for count in range(1, 6):
            until(lambda count=count: len(site.runs()) >= min(count, 2), lambda: worker.err)
            site.bad("segfault")
            until(lambda count=count: len(site.ended(FailedJob)) == count, lambda: worker.err)
        [later] = site.good()
        until(lambda: later in site.ended(CompletedJob), lambda: worker.err)
        site.bad("segfault")
        until(lambda: len(site.ended(FailedJob)) == 6, lambda: worker.err)
        [last] = site.good()
        until(lambda: last in site.ended(CompletedJob), lambda: worker.err)
        site.go.touch()
        until(lambda: innocent in site.ended(CompletedJob), lambda: worker.err)
    pids = {job: pid for job, pid, _ in site.runs()}
    assert pids[later] == pids[last]


def test_the_jobs_of_a_dead_process_are_released_after_an_outage(site, monkeypatch):
    [job] = site.good()
    queue = tasks.default
    queue.source.lease(LeaseRequest((), 1, "w", 60, token_prefix="dead"))
    answers = [StoreUnavailable("down"), queue.engine.leases_with_prefix("dead")]
    monkeypatch.setattr(queue.engine, "leases_with_prefix", Mock(side_effect=answers))
    monkeypatch.setattr(recovery, "RETRY_SECONDS", 0)
    recovery.QueueRecovery([queue]).end_leases(Death("dead", "", "", {}, {}))
    assert queue.job(job).state.name == "READY"


def test_a_job_whose_leases_expired_on_a_lost_machine_runs_alone(site):
    site.configure(MAX_TIMEOUTS=5)
    [twice], [once] = site.good(tenant="a"), site.good(tenant="b")
    for count in (1, 2):
        tasks.default.pause("b") if count == 1 else tasks.default.resume("b")
        tasks.default.lease(count, worker_id="lost")
        site.store.advance("default", 3601)
        tasks.default.reclaim()
    [never] = site.good(tenant="c")
    with site.worker("--burst") as worker:
        assert worker.end().status == 0
    pids = {job: pid for job, pid, _ in site.runs()}
    assert pids[twice] != pids[once] == pids[never]
