"""The client's connections across threads, forks and event loops."""

from __future__ import annotations

import asyncio
import gc
import os
import weakref

import httpx
import pytest

from tests import launcher
from vtrr_django.client import RemoteQueue
from vtrr_django.client.connections import Connections


@pytest.fixture(autouse=True)
def _fast_garbage_collection():
    """Let ``gc.collect()`` skip the objects that existed before the test."""
    gc.freeze()
    yield
    gc.unfreeze()


def connections_of(queue: RemoteQueue) -> Connections:
    return queue._transport.connections


# -- threads and forks -----------------------------------------------------------------


@pytest.mark.extended
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")
def test_a_process_that_is_forked_during_the_first_use_has_connections_of_its_own():
    ended = launcher.run("-W", "error", "-m", "tests.client.forked")
    assert ended.status == 0, ended.err
    published = ["child of its end", "child of the first use", "first use", "parent"]
    assert ended.out == f"[0, 0] {published} 3\n", ended.err


# -- closing ---------------------------------------------------------------------------


def test_a_closed_queue_releases_its_client_and_can_be_used_again(queue):
    clients = []
    for _ in range(3):
        with queue:
            queue.stats()
            client = connections_of(queue).sync_client()
        assert client.is_closed
        clients.append(weakref.ref(client))
    del client
    gc.collect()
    assert [one() for one in clients] == [None] * 3


def test_garbage_collection_closes_the_connections(api):
    queue = api.queue()
    queue.stats()
    client = connections_of(queue).sync_client()
    del queue
    gc.collect()
    assert client.is_closed


@pytest.mark.parametrize("how", ["sync", "async"])
def test_a_request_reconnects_if_the_client_was_just_closed(api, how, monkeypatch):
    queue = api.queue(patience=0)
    to_close = [queue]
    send, asend = httpx.Client.send, httpx.AsyncClient.send

    def closed_first(self: httpx.Client, request: httpx.Request) -> httpx.Response:
        if to_close:
            to_close.pop().close()
        return send(self, request)

    async def aclosed_first(self: httpx.AsyncClient, request: httpx.Request) -> httpx.Response:
        if to_close:
            await to_close.pop().aclose()
        return await asend(self, request)

    monkeypatch.setattr(httpx.Client, "send", closed_first)
    monkeypatch.setattr(httpx.AsyncClient, "send", aclosed_first)
    jobs = queue.lease() if how == "sync" else asyncio.run(queue.alease())
    assert jobs == []
    assert not to_close
    assert len(api.seen) == 1


@pytest.mark.parametrize("how", ["sync", "async"])
def test_other_runtime_errors_are_raised(how):
    def broken(request: httpx.Request) -> httpx.Response:
        raise RuntimeError("a fault of a transport")

    options = {"transport": httpx.MockTransport(broken)}
    queue = RemoteQueue(base_url="http://jobs.test", http_options=options)
    with pytest.raises(RuntimeError, match="a fault of a transport"):
        queue.stats() if how == "sync" else asyncio.run(queue.astats())


# -- event loops -----------------------------------------------------------------------


async def look(queue: RemoteQueue) -> httpx.AsyncClient:
    await asyncio.gather(queue.astats(), queue.astats())
    return await connections_of(queue).async_client()


def test_each_event_loop_has_a_client_that_ends_with_it(queue):
    one, other = asyncio.run(look(queue)), asyncio.run(look(queue))
    assert one is not other
    assert one.is_closed
    assert other.is_closed


@pytest.mark.parametrize("how", ["by the next loop", "by close()"])
def test_a_closed_event_loop_is_released(queue, how):
    loop = asyncio.new_event_loop()
    loop.run_until_complete(queue.astats())
    loop.close()
    loop = weakref.ref(loop)
    if how == "by close()":
        queue.close()
    else:
        asyncio.run(queue.astats())
    gc.collect()
    assert loop() is None


def test_aclose_closes_the_sync_and_async_clients(api):
    async def main() -> None:
        async with api.queue() as queue:
            client = await look(queue)
            threads = connections_of(queue).sync_client()
        assert client.is_closed
        assert threads.is_closed
        assert (await queue.astats())["queue"] == "default"
        await queue.aclose()
        await queue.aclose()

    asyncio.run(main())


def test_garbage_collection_closes_the_client_of_a_running_loop(api):
    async def main() -> None:
        queue = api.queue()
        client = await look(queue)
        del queue
        gc.collect()
        async with asyncio.timeout(60):
            while not client.is_closed:  # noqa: ASYNC110 - nobody tells
                await asyncio.sleep(0)

    asyncio.run(main())
