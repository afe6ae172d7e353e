"""End incidents with a real worker and default settings, in at most four clicks each."""

import time
from contextlib import closing

import pytest

from tests.admin.helpers import FAILED, job_url, queue_url
from tests.app import tasks
from tests.browser.site_process import Site
from tests.contract.jobs import put
from tests.management.manage import is_running, start_worker
from tests.races.waiting import until
from vtrr_django.queues.by_task.setting_aside import FRESH_SECONDS

queue = tasks.default


@pytest.fixture(scope="module", params=["orm", "redis"])
def vtrr(request, redis_server):
    url = {"URL": redis_server.url()} if request.param == "redis" else {}
    return {"QUEUES": {"default": {"ENGINE": request.param, **url}, "orders": {}, "uploads": {}}}


@pytest.fixture(scope="module")
def site(django_db_setup, vtrr):
    with closing(Site(vtrr)) as site:
        yield site


@pytest.fixture
def wait(fresh, tmp_path, vtrr):
    with start_worker(tmp_path, "--queue=default", vtrr=vtrr) as worker:
        yield lambda condition: until(condition, lambda: worker.err)


def have_status(status, *ids):
    return lambda: {queue.find(job_id).status for job_id in ids} == {status}


def test_a_distant_retry_blocks_an_ordered_lock(boss, wait, tmp_path):
    deliver = tasks.deliver.using(lock="endpoint", ordered=True, partition_key="acme")
    ids = [deliver.enqueue(str(tmp_path / "up"), retry_after=6 * 3600) for _ in range(3)]
    wait(lambda: "retry" in queue.explain(ids[0]).codes)
    (tmp_path / "up").touch()

    boss.open(job_url(queue, ids[-1]))
    boss.follow(".vtrr-why a")
    boss.follow("[action*='run_now/?'] button")

    wait(have_status("completed", *ids))


def test_a_hung_job_holds_its_slot_and_its_lock(boss, wait, tmp_path):
    began, options = tmp_path / "began", {"lock": "file", "partition_key": "acme"}
    hung = tasks.wait.using(**options).enqueue(str(began), "/missing")
    behind = tasks.write.using(**options).enqueue(str(tmp_path / "done"))
    pid = int(wait(lambda: began.exists() and began.read_text()))

    boss.open(job_url(queue, hung))
    for _ in ("Stop job", "Force stop…", "Force stop"):
        boss.follow(".vtrr-danger")

    wait(have_status("completed", behind))
    assert (queue.find(hung).stopped, is_running(pid)) == (True, False)


def test_two_kinds_of_failure_have_the_same_class(boss, wait, tmp_path):
    unavailable, bad = (
        tasks.deliver.queue("acme", [{"args": [str(tmp_path / "up"), status]}] * 60)
        for status in (503, 400)
    )
    wait(have_status("failed", *unavailable, *bad))
    queue.archive()
    failed_at = [queue.find(job_id).finished_at for job_id in bad]
    (tmp_path / "up").touch()

    boss.open(FAILED)
    boss.fill("#searchbar", "503")
    boss.follow("#changelist-search [type=submit]")
    boss.follow("[form=vtrr-requeue]")
    boss.follow(".vtrr-bulk button")

    wait(have_status("completed", *unavailable))
    assert [queue.find(job_id).finished_at for job_id in bad] == failed_at


def test_a_release_breaks_one_task(boss, wait, tmp_path):
    call = {"args": [str(tmp_path / "up"), 400]}
    wait(have_status("failed", *tasks.deliver.queue("acme", [call])))
    wait(queue.figures.tasks)

    boss.open(queue_url(queue))
    boss.follow("[href$='/tasks/']")
    boss.follow("[action*='pause_task/?'] button")

    time.sleep(FRESH_SECONDS)  # Until then, a lease that began before the pause can start a job.
    tasks.deliver.queue("acme", [call] * 300)
    wait(have_status("completed", *tasks.write.queue("acme", [{"args": [str(tmp_path / "done")]}])))
    wait(lambda: queue.depth().scheduled == 300)

    boss.open(queue_url(queue))
    boss.follow(".vtrr-note a")
    boss.follow("#paused .vtrr-danger")
    boss.follow("#vtrr-page form button")

    assert "Purged 300 waiting jobs" in boss.arrive_at(".messagelist")
    assert (queue.depth().ready, queue.depth().scheduled) == (0, 0)


def test_a_task_that_has_never_run_is_paused_by_its_name(boss, fresh):
    boss.open(queue_url(queue))
    boss.follow("[href$='/tasks/']")
    boss.leave(lambda: boss.fill("#vtrr-task", "deliver\n"))
    boss.follow("#vtrr-page form button")

    assert queue.paused_tasks() == [tasks.deliver.name]


@pytest.mark.parametrize("earlier", [0, pytest.param(100_000, marks=pytest.mark.slow)])
def test_retries_wait_among_reminders_after_an_outage(boss, wait, tmp_path, earlier):
    call = {"args": [str(tmp_path / "up")], "kwargs": {"retry_after": 6 * 3600}}
    retries = [job for key in ("acme", "globex") for job in tasks.deliver.queue(key, [call] * 120)]
    wait(lambda: queue.depth().scheduled == 240)
    reminders = put(queue.engine, *["acme"] * (12 + earlier), delay=3600)
    reminders += put(queue.engine, *["globex"] * 12, delay=12 * 3600)
    (tmp_path / "up").touch()

    boss.open(queue_url(queue))
    boss.follow("[href$='/retries/']")
    boss.follow("#vtrr-run-all")
    assert boss.arrive_at("button[name=plan]") == "Run 240 retries now"
    boss.follow("button[name=plan]")

    assert "240 jobs" in boss.arrive_at(".messagelist")
    wait(have_status("completed", *retries))
    assert queue.depth().scheduled == len(reminders)
