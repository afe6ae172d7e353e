"""Tasks and handlers that are coroutines or generators, or that return an awaitable."""

from __future__ import annotations

import threading
from typing import Any

import pytest
from asgiref.sync import sync_to_async

from tests.races.roles import Note
from vtrr_django.models import CompletedJob

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


def test_an_async_handler_runs_to_its_end(queue):
    ran: list[int] = []

    @queue.handler
    async def handle(note: Note) -> None:
        ran.append(note.number)

    queue.publish(Note(7))
    assert queue.worker().run_burst().succeeded == 1
    assert ran == [7]


def test_a_coroutine_has_the_self_of_any_task(queue):
    """And its connections are those of the thread that a worker looks after."""
    seen: list[tuple[str, int, str]] = []

    @queue.task(max_retries=1)
    async def work(self: Any) -> None:
        thread = (await sync_to_async(threading.current_thread)()).name
        seen.append((self.request.vtrr_job.id, self.request.retries, thread))
        if not self.request.retries:
            raise self.retry(countdown=0)
        assert await CompletedJob.objects.acount() == 0

    job_id = work.enqueue(partition_key="a")
    assert queue.worker().run_burst().succeeded == 1
    thread = seen[0][2]
    assert thread.startswith("vtrr-")
    assert seen == [(job_id, 0, thread), (job_id, 1, thread)]


def test_generators_are_refused_at_decoration(queue):
    def task(self: Any) -> Any:
        yield 1

    async def async_task(self: Any) -> Any:
        yield 1

    def handler(note: Note) -> Any:
        yield 1

    for function in (task, async_task):
        with pytest.raises(TypeError, match="generator"):
            queue.task(function)
    with pytest.raises(TypeError, match="generator"):
        queue.handler(handler)


def test_a_function_that_returns_an_awaitable_fails_and_is_not_completed(queue):
    async def inner() -> None: ...

    @queue.task
    def work(self: Any) -> Any:
        return inner()

    work.enqueue(partition_key="a")
    assert queue.worker().run_burst().failed == 1
    assert "async def" in queue.stats()["recent_failures"][0]["reason"]
