"""Async jobs that share their process's event loop."""

import asyncio
import sys
import threading
import time
from contextlib import suppress
from contextvars import Context

import httpx
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connections
from django.utils import translation

from tests.execution.api_server import serve_api
from tests.races.waiting import WAIT_TIMEOUT, until
from tests.starvation.workers import working
from tests.worker.fakes import Running
from vtrr_django import current_job, current_tenant, tenant
from vtrr_django.execution import shared_loop
from vtrr_django.execution.monitor import Monitor
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")

api = pytest.fixture(serve_api, name="api")


@pytest.fixture
def queue(make_queue):
    with tenant("acme"):
        yield make_queue(RETRY=None)


def ended(queue, job_id):
    until(lambda: queue.find(job_id).finished_at, "the job to end", 30)
    return queue.find(job_id)


def assert_completed(queue, *ids):
    jobs = [ended(queue, job_id) for job_id in ids]
    assert [job.reason for job in jobs if job.status != "completed"] == []


async def wait_for(event):
    assert await asyncio.to_thread(event.wait, WAIT_TIMEOUT)


def connect():
    connections["default"].ensure_connection()
    return connections["default"]


@pytest.mark.stores("sqlite", "redis")
def test_200_jobs_on_50_slots_make_200_requests_through_one_client(queue, api):
    client = httpx.AsyncClient(base_url=api.url, trust_env=False, timeout=WAIT_TIMEOUT)
    languages, first_connections, are_all_busy = {"acme": "de", "globex": "fr"}, [], asyncio.Event()

    @queue.task
    async def call(self, key, number):
        translation.activate(languages[key])
        connection = await sync_to_async(connect)()
        if not are_all_busy.is_set():
            first_connections.append(connection)
            if len(first_connections) == 50:
                are_all_busy.set()
            await asyncio.wait_for(are_all_busy.wait(), 20)
        await client.get(f"/{current_tenant()}/{number}")
        assert current_tenant() == await sync_to_async(current_tenant)() == key
        assert (current_job().id, translation.get_language()) == (self.job.id, languages[key])
        assert await sync_to_async(connect)() is connection

    @queue.task
    async def close(self):
        await client.aclose()

    calls = [(key, number) for key in languages for number in range(100)]
    with working(queue, slots=50):
        assert_completed(queue, *[call.enqueue(*one, partition_key=one[0]) for one in calls])
        assert_completed(queue, close.enqueue())
    assert sorted(api.paths) == sorted(f"/{key}/{number}" for key, number in calls)
    assert len(set(first_connections)) == 50


def test_a_stop_a_soft_limit_or_an_exit_affects_no_other_job(queue):
    started, go = [], threading.Event()

    async def wait(self):
        started.append(self.stopping)
        while not go.is_set():  # noqa: ASYNC110 - another thread sets it
            await asyncio.sleep(0.01)

    @queue.task
    async def leave(self):
        async def exit_now():
            sys.exit()

        with suppress(SystemExit):
            await asyncio.create_task(exit_now())

    patient, limited = queue.task(wait), queue.task(name="limited", soft_time_limit=0.1)(wait)
    with working(queue, slots=50):
        try:
            stopped, *others = patient.queue([{}] * 24) + patient.queue("globex", [{}] * 25)
            until(lambda: len(started) == 49, "the jobs to start")
            queue.stop(stopped)
            assert ended(queue, stopped).error_class.endswith("JobStopped")
            assert ended(queue, limited.enqueue()).error_class.endswith("SoftTimeLimitExceeded")
            assert_completed(queue, leave.enqueue())
        finally:
            go.set()
        assert_completed(queue, *others)
    assert len(started) == 50


@pytest.mark.extended
def test_a_job_that_blocks_the_loop_is_named_and_uses_no_others_time(queue, caplog):
    started, go = [], threading.Event()

    @queue.task(soft_time_limit=2, time_limit=2.5)
    async def healthy(self):
        started.append(self.job)
        await wait_for(go)

    @queue.task(soft_time_limit=1)
    async def block(self):
        async def in_another_task():
            until(lambda: shared_loop.stalled_seconds(started[0]) > 3, "both limits to pass", 20)

        try:
            await asyncio.gather(in_another_task())
        finally:
            go.set()

    with working(queue, slots=2):
        victim = healthy.enqueue(partition_key="globex")
        until(lambda: started, "the first job")
        blocker = block.enqueue()
        assert ended(queue, blocker).error_class.endswith("SoftTimeLimitExceeded")
        assert_completed(queue, victim)
    assert [one.job_id for one in caplog.records if "is blocking" in one.message] == [blocker]


def test_new_jobs_do_not_fill_the_slots_while_the_loop_is_blocked(queue, monkeypatch, caplog):
    monkeypatch.setattr(shared_loop, "START_SECONDS", 0.1)
    go = threading.Event()

    @queue.task
    async def block(self):
        await asyncio.sleep(0)
        assert go.wait(20)

    unblock = queue.task(name="unblock")(lambda self: go.set())
    with working(queue, slots=2):
        first = block.enqueue()
        until(lambda: "is blocking" in caplog.text, "the warning")
        with tenant("globex"):
            assert_completed(queue, first, block.enqueue(), unblock.enqueue())


@pytest.mark.extended
@pytest.mark.parametrize("blocks", [True, False])
def test_a_hard_limit_only_releases_the_other_jobs_if_the_loop_hangs(queue, caplog, blocks):
    loops, go, end = [], threading.Event(), threading.Event()

    @queue.task
    async def healthy(self):
        loops.append(asyncio.get_running_loop())
        await wait_for(go)

    @queue.task(time_limit=1)
    async def hang(self):
        assert not blocks or end.wait(WAIT_TIMEOUT)
        await wait_for(end)

    running = Running(queue.worker(concurrency=2))
    try:
        victim = healthy.enqueue(partition_key="globex")
        until(lambda: loops, "the first job")
        hang.enqueue()
        until(lambda: "exceeded its hard time limit" in caplog.text, "the limit")
        go.set()
        until(lambda: running.ended, "the worker to give up", 30)
        with working(queue):
            assert_completed(queue, victim, healthy.enqueue())
        assert (len(loops), len(set(loops))) == ((3, 2) if blocks else (2, 1))
        assert queue.find(victim).timeouts == 0
    finally:
        go.set()
        end.set()
    until(lambda: "finished after its hard time limit" in caplog.text, "the job's thread")


def test_jobs_return_to_a_loop_that_was_blocked(queue, monkeypatch):
    monkeypatch.setattr(shared_loop, "REPLACE_SECONDS", 0.1)
    loops = []

    @queue.task
    async def block(self):
        loops.append(asyncio.get_running_loop())
        [shared] = [one for one in shared_loop._loops if one.loop is loops[-1]]
        until(lambda: not shared.is_usable.is_set(), "the loop to count as blocked")

    with working(queue):
        for _ in range(2):
            assert_completed(queue, block.enqueue())
    assert loops[0] is loops[1]


@pytest.mark.parametrize("has_ended", [False, True])
def test_the_jobs_on_a_hung_loop_run_again_on_a_new_one(queue, monkeypatch, caplog, has_ended):
    monkeypatch.setattr(shared_loop, "_loops", [])  # A loop logs each task only once a minute.
    monkeypatch.setattr(shared_loop, "REPLACE_SECONDS", 0.2)
    monkeypatch.setattr(shared_loop, "HUNG_SECONDS", 0.6)
    monkeypatch.setattr(shared_loop, "SNOOZE_SECONDS", 0)
    background, loops, cancelled, go, end = [], [], [], asyncio.Event(), threading.Event()

    async def hang():
        await go.wait()
        end.wait(30)

    @queue.task
    async def start(self):
        background.append(asyncio.create_task(hang()))
        if not has_ended:
            await background[0]

    @queue.task(time_limit=0.5)
    async def healthy(self):
        loops.append(asyncio.get_running_loop())
        if len(loops) == 1:
            go.set()
            try:
                await asyncio.sleep(30)
            finally:
                cancelled.append(True)

    with working(queue, slots=2):
        try:
            first = start.enqueue()
            until(lambda: queue.find(first).finished_at if has_ended else background, "the task")
            assert_completed(queue, victim := healthy.enqueue(partition_key="globex"))
        finally:
            end.set()
        assert_completed(queue, first)
    assert len(set(loops)) == 2
    assert (queue.find(victim).timeouts, queue.find(victim).delivery_count) == (0, 0)
    assert [one.job_id for one in caplog.records if "is blocking" in one.message] == [first]
    until(lambda: cancelled, "the first run to be cancelled")


def test_a_job_that_blocks_the_loop_expires_only_its_own_timeouts(queue):
    started, go = [], asyncio.Event()

    @queue.task
    async def healthy(self):
        async with asyncio.timeout(0.8):
            started.append(self.job)
            await go.wait()
            await asyncio.sleep(0.01)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), 0.01)

    @queue.task
    async def block(self):
        while not started:  # noqa: ASYNC110 - the jobs start in any order
            await asyncio.sleep(0.01)
        async with asyncio.timeout(0.8):
            until(lambda: shared_loop.stalled_seconds(started[0]) > 1, "both timeouts to pass")
            go.set()
            await asyncio.sleep(0.1)

    with working(queue, slots=2):
        blocker, victim = block.enqueue(), healthy.enqueue(partition_key="globex")
        assert_completed(queue, victim)
        assert ended(queue, blocker).error_class == "builtins.TimeoutError"


def test_a_timeout_that_was_extended_still_expires(queue):
    started = []

    @queue.task
    async def wait(self):
        async with asyncio.timeout(0.5):
            started.append(self.job)
            await asyncio.sleep(30)

    @queue.task
    async def block(self):
        while not started:  # noqa: ASYNC110 - the jobs start in any order
            await asyncio.sleep(0.01)
        time.sleep(0.3)  # noqa: ASYNC251 - it is meant to block

    with working(queue, slots=2):
        block.enqueue()
        assert ended(queue, wait.enqueue()).error_class == "builtins.TimeoutError"


def test_tasks_that_never_await_block_side_by_side(queue):
    all_running = threading.Barrier(3)

    @queue.task
    async def block(self):
        all_running.wait(WAIT_TIMEOUT)

    with working(queue, slots=3):
        assert_completed(queue, *[block.enqueue(partition_key=key) for key in "abc"])


def test_a_job_runs_on_the_loop_of_its_async_caller(queue):
    loops = []

    @queue.task
    async def note(self):
        await sync_to_async(loops.append)(asyncio.get_running_loop())

    async def view():
        await sync_to_async(run_jobs)(queue)
        return asyncio.get_running_loop()

    note.enqueue()
    assert [async_to_sync(view)()] == loops


def test_reporting_progress_does_not_block_the_loop_while_the_store_hangs(queue, monkeypatch):
    go = threading.Event()
    monkeypatch.setattr("vtrr_django.execution.monitor.MAX_WAIT", 40)
    monkeypatch.setattr(Monitor, "poll", lambda monitor: None)

    @queue.task
    async def report(self):
        await asyncio.sleep(0)
        self.progress(1)
        go.set()

    with working(queue):
        report.enqueue()
        assert go.wait(30)


def test_a_job_cannot_occupy_the_threads_of_others(queue):
    waiting, go = threading.Event(), threading.Event()

    @queue.task
    async def occupy(self):
        loop = asyncio.get_running_loop()
        calls = [loop.run_in_executor(None, go.wait, 40) for _ in range(40)]
        waiting.set()
        assert all(await asyncio.gather(*calls))

    @queue.task
    async def release(self):
        await asyncio.to_thread(go.set)

    with working(queue, slots=2):
        first = occupy.enqueue()
        until(waiting.is_set, "the first job")
        assert_completed(queue, release.enqueue(partition_key="globex"), first)


def test_connections_outside_the_jobs_thread_are_closed(queue, monkeypatch):
    monkeypatch.setenv("DJANGO_ALLOW_ASYNC_UNSAFE", "1")
    opened = []

    @queue.task
    async def query(self):
        opened.extend([connect(), await asyncio.to_thread(connect)])

    with working(queue):
        assert_completed(queue, query.enqueue())
    assert [one.connection for one in opened] == [None, None]


def test_a_clients_background_task_outlives_its_job_but_gets_no_other_jobs_connection(queue):
    background, go = [], asyncio.Event()

    async def keep_alive():
        await go.wait()
        assert (await asyncio.to_thread(connect)).connection is None
        with pytest.raises(RuntimeError, match=r"already quit|no running job"):
            await sync_to_async(connect)()
        with pytest.raises(RuntimeError, match="no running job"):
            await asyncio.create_task(sync_to_async(connect)(), context=Context())

    @queue.task
    async def use_client(self):
        if background:
            go.set()
            await background[0]
        else:
            background.append(asyncio.create_task(keep_alive()))

    with working(queue):
        assert_completed(queue, use_client.enqueue(), use_client.enqueue(partition_key="globex"))


def test_concurrent_jobs_resume_their_own_steps(queue):
    done, both = [], asyncio.Barrier(2)

    async def work(name):
        await asyncio.wait_for(both.wait(), 20)
        done.append((current_tenant(), name))
        return current_tenant()

    @queue.task
    async def resume(self):
        assert await self.astep("first", work, "first") == current_tenant()
        async for item in self.aiterate("items", ["a", "b"]):
            if item == "b" and not self.request.retries:
                self.retry(countdown=0)
            await work(item)

    keys = ["acme", "globex"]
    with working(queue, slots=2):
        assert_completed(queue, *[resume.enqueue(partition_key=key) for key in keys])
    assert sorted(done) == [(key, name) for key in keys for name in ("a", "b", "first")]


def test_queues_share_the_loop_unless_they_opt_out(make_queues):
    queues, loops = make_queues({"EVENT_LOOP": "shared"}, {"EVENT_LOOP": "job"}, {}), []

    async def note(self):
        await sync_to_async(loops.append)(asyncio.get_running_loop())

    with working(*queues):
        for queue in queues:
            assert_completed(queue, queue.task(note).enqueue(partition_key="acme"))
    assert loops[0] is loops[2]
    assert [loop.is_closed() for loop in loops] == [False, True, False]


def test_beside_greenlets_each_job_gets_its_own_loop(queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.execution.connections.async_jobs.is_green", lambda: True)
    loops = []

    @queue.task
    async def note(self):
        await sync_to_async(loops.append)(asyncio.get_running_loop())

    note.enqueue()
    assert run_jobs(queue).succeeded == 1
    assert loops[0].is_closed()
