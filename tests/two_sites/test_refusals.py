"""A site can't use a Redis queue that belongs to another one's database."""

from dataclasses import replace

import pytest

from tests.races.waiting import until
from vtrr_django.engines.redis.ownership import SILENCE_SECONDS

REFUSAL = "belongs to another site's database"
SILENCE = SILENCE_SECONDS * 1_000_000
UNDECIDED = "database is a copy"
WITHOUT_RECORDS = {"RELIABLE_ENQUEUE": False}
OWNER = "vtrr:default:owner"

ANSWER = """
import time
from vtrr_django import StoreUnavailable
from vtrr_django.engines.shared import site

site.REUSE_SECONDS = 0.5
while True:
    try:
        queue.engine.depth()
        print("ready", flush=True)
    except StoreUnavailable:
        print("refused", flush=True)
    time.sleep(0.1)
"""
"""A process that keeps using the queue, without running its jobs."""

ASK = f"""
import time
from vtrr_django import StoreUnavailable

while True:
    try:
        queue.engine.depth()
        break
    except StoreUnavailable as error:
        if {UNDECIDED!r} not in str(error):
            raise
    time.sleep(0.1)
"""
"""A process that ends once its site has been accepted or refused."""


def contents(redis):
    return {key: redis.dump(key) for key in redis.scan_iter()}


def go_silent(redis):
    redis.hincrby("vtrr:default:owner", "seen", -SILENCE)


@pytest.mark.parametrize("queue", [{}, WITHOUT_RECORDS], ids=["records", "no records"])
def test_a_second_site_neither_reads_nor_changes_a_job(production, staging, redis, queue):
    production, staging = replace(production, queue=queue), replace(staging, queue=queue)
    production.enqueue("abcde")
    before = contents(redis)
    with staging.start("-m", "django", "vtrr_worker") as worker:
        worker.wait_for(REFUSAL)
    for call in ["queue.lease()", "queue.jobs()", "queue.purge()", "queue.erase('acme')"]:
        assert REFUSAL in staging.shell(call, status=1)
    assert REFUSAL in staging.enqueue("x", status=1 if queue else 0)
    assert "vtrr_take_over --queue default" in staging.manage("vtrr_health", status=2)
    assert "vtrr.E024" in staging.manage("check", "--deploy", status=1)
    assert contents(redis) == before
    assert production.work() == "abcde"


def test_the_same_prefix_doesnt_make_two_databases_one_site(production, staging):
    production.enqueue("a")
    assert REFUSAL in replace(staging, prefix="production").shell("queue.lease()", status=1)


def test_a_copy_with_its_own_prefix_is_refused(production, tmp_path):
    production.enqueue("a")
    copy = production.copy_to(tmp_path / "copy", prefix="staging")
    assert REFUSAL in copy.shell("queue.lease()", status=1)


@pytest.mark.parametrize("queue", [{}, WITHOUT_RECORDS], ids=["records", "no records"])
def test_a_copy_with_the_same_settings_is_refused_while_the_original_is_in_use(
    production, tmp_path, redis, queue
):
    production = replace(production, queue=queue, prefix="")
    production.enqueue("abcde")
    with production.start_code(ANSWER) as original:
        original.wait_for("ready")
        copy = production.copy_to(tmp_path / "copy")
        output = copy.manage("vtrr_worker", "--burst", status=1)
        assert (REFUSAL in output, "parsed" in output) == (True, False)
        assert REFUSAL in copy.enqueue("x", status=1 if queue else 0)
    assert production.work() == "abcde"
    redis.hincrby(OWNER, "read", -SILENCE)
    copy.enqueue("y")
    assert "y" in copy.work()


def test_an_original_without_workers_is_asked_again(production, tmp_path, redis):
    with production.start_code(ANSWER) as original:
        original.wait_for("ready")
        copy = production.copy_to(tmp_path / "copy")
        assert REFUSAL in copy.shell(ASK, status=1)
        for name in redis.hkeys(OWNER):
            if name in (b"read", b"asked") or name.startswith(b"?"):
                redis.hincrby(OWNER, name, -SILENCE * 3 // 4)
        before = int(redis.hget(OWNER, "read"))
        assert REFUSAL in copy.shell(ASK, status=1)
        until(lambda: int(redis.hget(OWNER, "read")) > before + SILENCE // 2, "the answer")


@pytest.mark.parametrize("options", [(), ("--single-process",), ("--processes", "2")], ids=str)
def test_a_refused_burst_runs_its_other_queues_and_fails(production, staging, options):
    production.enqueue("a")
    staging = replace(staging, others=("own",))
    staging.shell("own.enqueue('x', partition_key='acme')")
    output = staging.manage("vtrr_worker", "--burst", *options, status=1)
    assert (REFUSAL in output, "parsed x" in output) == (True, True)


def test_a_site_without_its_database_is_refused(production, staging, tmp_path):
    production.enqueue("a")
    broken = staging.on_sqlite(tmp_path / "missing" / "db", prefix="production")
    assert "needs the default database" in broken.shell("queue.lease()", status=1)


def test_a_refused_sites_jobs_run_once_it_has_its_own_redis(production, staging, server):
    production.enqueue("a")
    staging.enqueue("xy")
    assert replace(staging, url=server.url(2)).work() == "xy"
    assert production.work() == "a"


def test_its_other_queues_are_not_affected(production, staging):
    production.enqueue("a")
    report = replace(staging, others=("own",)).manage("vtrr_health", status=2)
    assert report.count(REFUSAL) == 1


def test_another_sites_queue_is_not_reported_as_orphaned(production, staging):
    code = "get_queue('own').task(name='x')(lambda self: None).enqueue(partition_key='a')"
    replace(production, others=("own",)).shell(code)
    assert "vtrr.W018" in production.manage("check", "--deploy")
    staging.manage("vtrr_take_over")
    assert "vtrr.W018" not in staging.manage("check", "--deploy")


def test_a_running_process_is_refused_once_the_owner_has_changed(production, staging, tmp_path):
    code = (
        "import os, time; queue.stats(); print('ready', flush=True)\n"
        f"while not os.path.exists({str(tmp_path / 'go')!r}): time.sleep(0.01)\n"
    )
    with (
        staging.start_code(code + "queue.lease()") as leasing,
        staging.start_code(code + "queue.jobs()") as listing,
    ):
        for process in (leasing, listing):
            process.wait_for("ready")
        production.manage("vtrr_take_over")
        production.enqueue("a")
        (tmp_path / "go").touch()
        assert [REFUSAL in process.end().err for process in (leasing, listing)] == [True, True]
    assert production.work() == "a"


def test_a_refused_site_leaves_a_flushed_queue_to_its_owner(production, staging):
    production.enqueue("a")
    production.manage("vtrr_reclaim")
    assert REFUSAL in staging.enqueue("x")
    staging.shell("from django.core.cache import cache; cache.clear()")
    assert REFUSAL in staging.enqueue("y")
    assert production.work() == "a"


@pytest.mark.parametrize("cure", ["wait", "take over"])
def test_a_refused_site_gets_a_flushed_queue_whose_owner_has_left(production, staging, redis, cure):
    production.enqueue("a")
    staging.enqueue("x")
    redis.flushdb()
    assert REFUSAL in staging.enqueue("y")
    if cure == "wait":
        go_silent(redis)
    else:
        staging.manage("vtrr_take_over")
    assert staging.work() == "xy"
    redis.flushdb()
    assert REFUSAL not in staging.enqueue("z")
    assert "z" in staging.work()


def test_a_silent_owner_only_loses_an_empty_queue(production, staging, redis):
    production.enqueue("a")
    go_silent(redis)
    assert REFUSAL in staging.shell("queue.lease()", status=1)
    assert production.work() == "a"
    assert REFUSAL in staging.shell("queue.lease()", status=1)
    go_silent(redis)
    staging.enqueue("x")
    assert staging.work() == "x"
    assert REFUSAL in production.shell("queue.lease()", status=1)


def test_maintenance_keeps_an_idle_queue(production, staging):
    production.shell(
        "queue.stats()\n"
        "commands = queue.engine.commands\n"
        f"commands.call('HINCRBY', commands.keys['owner'], 'seen', -{SILENCE})\n"
        "queue.source.record_inventory()"
    )
    assert REFUSAL in staging.shell("queue.lease()", status=1)


@pytest.mark.parametrize(("option", "expected"), [("--delete-jobs", "a"), ("--keep-jobs", "xya")])
def test_taking_over_needs_a_decision_about_the_jobs(production, staging, option, expected):
    staging.enqueue("xy")
    production.enqueue("a")
    assert "The other site has 2 jobs" in production.manage("vtrr_take_over", status=1)
    assert "now belongs to this site" in production.manage("vtrr_take_over", option)
    assert production.work() == expected
    assert "already belongs" in production.manage("vtrr_take_over", "--delete-jobs")


def test_the_owner_gets_its_jobs_back_after_a_flush_that_another_site_wins(
    production, staging, redis
):
    production.enqueue("ab")
    production.manage("vtrr_reclaim")
    redis.flushdb()
    staging.enqueue("xy")
    production.manage("vtrr_take_over", "--delete-jobs")
    assert production.work() == "ab"
