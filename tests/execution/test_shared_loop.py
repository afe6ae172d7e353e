"""Async jobs that share their process's event loop."""

import asyncio
import sys
import threading
from contextlib import suppress
from contextvars import Context
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from asgiref.sync import sync_to_async
from django.db import connections
from django.utils import translation

from tests.races.waiting import WAIT_TIMEOUT, until
from tests.starvation.workers import working
from tests.worker.fakes import Running
from vtrr_django import current_job, current_tenant, tenant
from vtrr_django.execution import shared_loop
from vtrr_django.execution.monitor import Monitor
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    with tenant("acme"):
        yield make_queue(EVENT_LOOP="shared", RETRY=None)


@pytest.fixture
def api():
    """A server that keeps its connections open, and lists the requested ``paths``."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            server.paths.append(self.path)
            self.send_response_only(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket.listen(100)
        server.paths, server.url = [], f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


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


@pytest.mark.extended
def test_time_limits_keep_running_if_a_finished_jobs_task_hangs_the_loop(queue, caplog):
    background, go, end = [], asyncio.Event(), threading.Event()

    async def hang():
        await go.wait()
        end.wait(WAIT_TIMEOUT)

    @queue.task
    async def leave_task(self):
        background.append(asyncio.create_task(hang()))

    @queue.task(time_limit=1)
    async def wait(self):
        go.set()
        await background[0]

    with working(queue):
        try:
            assert_completed(queue, first := leave_task.enqueue())
            wait.enqueue(partition_key="globex")
            until(lambda: "exceeded its hard time limit" in caplog.text, "the limit", 20)
            until(lambda: "is blocking" in caplog.text, "the warning", 20)
        finally:
            end.set()
    until(lambda: "finished after its hard time limit" in caplog.text, "the job's thread")
    assert [one.job_id for one in caplog.records if "is blocking" in one.message] == [first]


def test_reporting_progress_does_not_block_the_loop_while_the_store_hangs(queue, monkeypatch):
    go = threading.Event()
    monkeypatch.setattr("vtrr_django.execution.monitor.MAX_WAIT", 40)
    monkeypatch.setattr(Monitor, "poll", lambda monitor: None)

    @queue.task
    async def report(self):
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


def test_only_the_queues_with_the_setting_share_the_loop(make_queues):
    queues, loops = make_queues({"EVENT_LOOP": "shared"}, {}, {"EVENT_LOOP": "shared"}), []

    async def note(self):
        await sync_to_async(loops.append)(asyncio.get_running_loop())

    with working(*queues):
        for queue in queues:
            assert_completed(queue, queue.task(note).enqueue(partition_key="acme"))
    assert loops[0] is loops[2]
    assert [loop.is_closed() for loop in loops] == [False, True, False]


@pytest.mark.parametrize("error", ["closed", "wrapped", "unrelated"])
def test_without_the_setting_the_error_says_what_to_do(make_queue, error):
    queue, loops = make_queue(RETRY=None), []

    @queue.task
    async def reuse(self):
        loops.append(asyncio.get_running_loop())
        if error == "unrelated":
            raise RuntimeError("The file is closed")
        try:
            loops[0].call_soon(int)
        except RuntimeError as cause:
            if error == "wrapped":
                raise ConnectionError from cause
            raise

    with working(queue):
        job = ended(queue, reuse.queue("acme", [{}] * 2)[1])
    assert ('"EVENT_LOOP": "shared"' in job.reason) is (error != "unrelated")


def test_greenlets_are_refused(queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.connections.async_jobs.is_green", lambda: True)

    @queue.task
    async def nothing(self): ...

    job_id = nothing.enqueue()
    run_jobs(queue)
    assert "gevent" in queue.find(job_id).reason
