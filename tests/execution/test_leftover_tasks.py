"""Nothing that a failed async job was waiting for outlives it, but a shared client's tasks do."""

import asyncio
from contextlib import suppress

import httpx
import pytest
import redis.asyncio

from tests.execution.api_server import serve_api
from tests.races.waiting import WAIT_TIMEOUT
from vtrr_django import Snooze, tenant
from vtrr_django.execution import leftover_tasks
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

api = pytest.fixture(serve_api, name="api")


@pytest.fixture
def queue(make_queue):
    with tenant("acme"):
        yield make_queue(RETRY=None)


async def fail(error=KeyError):
    for _ in range(5):  # The other parts start meanwhile.
        await asyncio.sleep(0)
    raise error


async def gathered(part):
    await asyncio.gather(part(), fail())


async def awaited_in_turn(part):
    first, second = asyncio.create_task(fail()), asyncio.create_task(part())
    await first
    await second


async def first_exception(part):
    tasks = [asyncio.create_task(one()) for one in (part, fail)]
    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
    await done.pop()


async def as_completed(part):
    for result in asyncio.as_completed([part(), fail()]):
        await result


async def in_the_failed_part(part):
    await asyncio.gather(gathered(part), asyncio.sleep(0))


async def in_a_cancelled_part(part):
    async def start_both():
        tasks = {"first": asyncio.Future(), "second": asyncio.create_task(part())}
        for task in tasks.values():
            await task

    await gathered(start_both)


async def caught_first(part):
    with suppress(KeyError):
        await gathered(part)
    raise Snooze(60)


@pytest.mark.parametrize(
    "work",
    [
        *(gathered, awaited_in_turn, first_exception, as_completed),
        *(in_the_failed_part, in_a_cancelled_part, caught_first),
    ],
)
def test_the_other_parts_have_ended_before_the_next_job_starts(queue, work):
    events = []

    async def part():
        try:
            await asyncio.sleep(WAIT_TIMEOUT)
        finally:
            await asyncio.sleep(0.01)
            events.append("cleaned up")

    @queue.task(lock="document")
    async def render(self, version):
        events.append(version)
        if version == 1:
            await work(part)

    render.queue([{"args": [1]}, {"args": [2]}])
    run_jobs(queue)
    assert events == [1, "cleaned up", 2]


def test_a_shielded_part_finishes_first(queue):
    events = []

    async def save():
        await asyncio.sleep(0.05)
        events.append("saved")

    async def part():
        await asyncio.shield(save())

    @queue.task
    async def render(self):
        await gathered(part)

    job_id = render.enqueue()
    run_jobs(queue)
    assert (queue.find(job_id).error_class, events) == ("builtins.KeyError", ["saved"])


class Client:
    """Answers requests in a background task, which its first user starts."""

    def __init__(self):
        self.requests, self.tasks = asyncio.Queue(), set()

    async def serve(self):
        while True:
            reply = await self.requests.get()
            await asyncio.gather(asyncio.sleep(0))
            reply.set_result("pong")

    async def ping(self):
        if not self.tasks:
            self.tasks.add(task := asyncio.create_task(self.serve()))
            task.add_done_callback(print)
        self.requests.put_nowait(reply := asyncio.Future())
        await asyncio.wait([reply, *self.tasks], return_when=asyncio.FIRST_COMPLETED)
        return reply.result()


def test_shared_clients_keep_working(queue, api, disposable_redis):
    own, cache = Client(), redis.asyncio.Redis.from_url(disposable_redis.url())
    web = httpx.AsyncClient(base_url=api.url, trust_env=False, timeout=WAIT_TIMEOUT)

    @queue.task(store_result=True)
    async def use(self, fails):
        replies = [await own.ping(), await cache.ping(), (await web.get("/")).status_code]
        if fails:
            await asyncio.gather(cache.blpop("never"), web.get("/"), fail())
        await asyncio.gather(cache.aclose(), web.aclose())
        own.tasks.pop().cancel()
        return replies

    failed, later = use.queue([{"args": [True]}, {"args": [False]}])
    run_jobs(queue)
    assert queue.find(failed).error_class == "builtins.KeyError"
    assert queue.find(later).result == ["pong", True, 204]


def test_a_task_that_another_job_waits_for_is_not_cancelled(queue, monkeypatch):
    monkeypatch.setattr(leftover_tasks, "PROTECTED_SECONDS", 0.01)
    tokens, is_awaited, has_ended = [], asyncio.Event(), asyncio.Event()

    @queue.task
    async def start(self):
        tokens.append(token := asyncio.create_task(has_ended.wait()))
        await is_awaited.wait()
        await fail()
        await token

    @queue.task
    async def join(self):
        while not tokens:  # noqa: ASYNC110 - the jobs start in any order
            await asyncio.sleep(0.01)
        is_awaited.set()
        asyncio.get_running_loop().call_later(0.2, has_ended.set)
        await tokens[0]

    ids = [start.enqueue(), join.enqueue()]
    queue.worker(concurrency=2).run_burst()
    assert [queue.find(job_id).status for job_id in ids] == ["failed", "completed"]
