"""``vtrr_worker`` with a hung job that is forced to stop."""

import signal
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest
from django.db import connections

from tests.app import tasks
from tests.management.manage import is_running, run
from tests.management.output import error_of
from tests.management.test_crashes import Site
from tests.races.waiting import until
from vtrr_django.connections import DjangoHooks

# The queue's name is fixed, so Redis needs a server that no other test process uses.
pytestmark = [pytest.mark.extended, pytest.mark.disrupts_store, pytest.mark.stores("sqlite")]

queue = tasks.default


@pytest.fixture
def site(store, tmp_path, settings):
    return Site(store, tmp_path, settings)


def hang(site, worker, how):
    """Start a job that holds a lock. Return its id and its process's."""
    job_id = tasks.crash.using(lock="x", partition_key="bad").enqueue(how, str(site.bad_log))
    [[pid, _]] = until(lambda: site.runs(site.bad_log), lambda: worker.err)
    return job_id, int(pid)


def wait_for_renewals(job_id, worker, count):
    times = set()
    until(
        lambda: times.add(queue.job(job_id).lease_expires_at) or len(times) > count,
        lambda: worker.err,
    )
    assert (queue.find(job_id).status, queue.find(job_id).timeouts) == ("running", 0)


@pytest.mark.stores("postgres", "redis")
def test_the_lock_is_kept_while_the_other_jobs_finish(site):
    site.configure(LEASE_SECONDS=4, RECLAIM_INTERVAL=0.25, MAX_TIMEOUTS=1)
    [beside] = site.good(after=[site.go])
    with site.worker("--concurrency=2") as worker:
        job_id, pid = hang(site, worker, "block")
        behind = tasks.record.using(lock="x", partition_key="bad").enqueue(str(site.log))
        ended = run(site.folder, "vtrr_job", job_id, "--stop", "--force", vtrr=site.settings.VTRR)
        assert (ended.status, "[stop_forced]" in ended.out) == (0, True), ended.err
        [new] = site.good(tenant="new")
        until(lambda: queue.find(new).finished_at, lambda: worker.err)
        wait_for_renewals(job_id, worker, 2)
        assert (is_running(pid), queue.explain(behind).codes) == (True, ["lock"])
        site.go.touch()
        until(lambda: queue.find(behind).finished_at, lambda: worker.err)
        site.assert_programs_ended()
    assert queue.find(job_id).stopped
    assert [one[0] for one in site.runs()] == [beside, new, behind]


@pytest.mark.stores("postgres", "mariadb")
def test_only_the_jobs_own_query_is_cancelled(site):
    def running():
        with connection.cursor() as cursor:
            cursor.execute(listing)
            return {text for (text,) in cursor.fetchall()} & {hung, healthy}

    site.configure(RECLAIM_INTERVAL=0.25)
    connection = connections[queue.config.database]
    sleep, listing = {
        "postgresql": ("pg_sleep", "SELECT query FROM pg_stat_activity WHERE state = 'active'"),
        "mysql": ("SLEEP", "SELECT info FROM information_schema.processlist"),
    }[connection.vendor]
    hung, healthy = (f"SELECT {sleep}(600), '{uuid4()}'" for _ in range(2))
    ids = [tasks.query.enqueue(sql, partition_key="a") for sql in (hung, healthy)]
    with site.worker("--concurrency=2") as worker:
        until(lambda: len(running()) == 2, lambda: worker.err)
        queue.stop(ids[0], force=True)
        worker.wait_for("finished after its forced stop")
        assert running() == {healthy}
        queue.stop(ids[1], force=True)
        until(lambda: all(queue.find(one).stopped for one in ids), lambda: worker.err)
    until(lambda: not running(), "the second query to end")


def test_python_code_is_interrupted_while_other_jobs_continue(site):
    site.configure(RECLAIM_INTERVAL=0.25)
    [beside] = site.good(after=[site.go])
    job_id = tasks.send_mails.enqueue(str(site.bad_log), partition_key="bad")
    with site.worker("--concurrency=2") as worker:
        until(lambda: site.runs() and site.runs(site.bad_log), lambda: worker.err)
        queue.stop(job_id, force=True)
        until(lambda: ["stopped"] in site.runs(site.bad_log), lambda: worker.err, 30)
        site.go.touch()
        until(lambda: queue.find(job_id).stopped, lambda: worker.err)
    assert (queue.find(beside).status, len(site.runs())) == ("completed", 1)


@pytest.mark.parametrize("how", ["block", pytest.param("freeze", marks=pytest.mark.slow)])
def test_forced_stops_do_not_make_the_tenants_other_jobs_run_alone(site, how):
    site.configure(RECLAIM_INTERVAL=0.25)
    with site.worker() as worker:
        for _ in range(2):
            job_id, _ = hang(site, worker, how)
            queue.stop(job_id, force=True)
            until(lambda job_id=job_id: queue.find(job_id).stopped, lambda: worker.err)
            site.bad_log.unlink()
        hang(site, worker, "block")
    assert "will run alone" not in worker.err


def test_the_only_process_keeps_its_lease_in_c_code_until_it_is_forced(site):
    site.configure(LEASE_SECONDS=60)
    with site.command() as worker:
        job_id, pid = hang(site, worker, "freeze")
        queue.stop(job_id)
        queue.pause("bad")
        wait_for_renewals(job_id, worker, 1)
        assert is_running(pid)
        queue.stop(job_id, force=True)
        until(lambda: queue.find(job_id).stopped, lambda: worker.err)
        site.assert_programs_ended()
        worker.wait_for("stopped after 0 jobs")  # This is the standby.
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 0


def test_a_worker_that_cannot_replace_its_process_refuses(site, caplog):
    site.configure(RECLAIM_INTERVAL=0.25)
    [job_id] = site.good(after=[site.go])
    with ThreadPoolExecutor() as pool:
        summary = pool.submit(queue.worker(burst=True, worker_id="w7", hooks=DjangoHooks()).run)
        try:
            until(site.runs, "the job")
            queue.stop(job_id, force=True)
            until(lambda: "worker w7 cannot" in caplog.text, "the refusal")
            error = error_of("vtrr_job", job_id, "--stop", "--force")
        finally:
            site.go.touch()
    assert "w7 cannot" in error
    assert summary.result().succeeded == 1


def test_a_job_past_its_hard_limit_keeps_its_lease_until_its_process_ends(site):
    site.configure(LEASE_SECONDS=4, RECLAIM_INTERVAL=0.25)
    site.good(after=[site.go])
    with site.worker("--concurrency=2") as worker:
        until(site.runs, lambda: worker.err)
        job_id = site.bad("block")
        worker.wait_for("exceeded its hard time limit")
        queue.stop(job_id, force=True)
        wait_for_renewals(job_id, worker, 2)
        site.go.touch()
        until(lambda: queue.find(job_id).stopped, lambda: worker.err)


def test_a_worker_without_a_parent_restarts(site):
    site.configure(LEASE_SECONDS=3, RECLAIM_INTERVAL=0.25)
    with site.command("--single-process") as worker:
        [job_id] = site.good(after=[site.go])
        until(site.runs, lambda: worker.err)
        queue.stop(job_id, force=True)
        until(lambda: queue.find(job_id).finished_at, lambda: worker.err)
    assert (queue.find(job_id).stopped, len(site.runs())) == (True, 1)
