"""The ``http_options`` argument."""

import asyncio
import threading
import traceback

import httpx
import pytest

from tests.client.fakes import SECRET, Note
from vtrr_django import ConfigurationError
from vtrr_django.client import RemoteQueue


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({"colour": 1}, "colour"),
        ({"verfy": False}, "verify"),
        ({"timeout": 3}, "timeout"),
        ({"base_url": "http://jobs.test"}, "base_url"),
        ({"params": {"tenant": "acme"}}, "params"),
        ({7: 1}, "7"),
        ([("verify", False)], "mapping|dict"),
        ("verify", "mapping|dict"),
        ({"event_hooks": [print]}, "event_hooks"),
        ({"event_hooks": {"request": print}}, "event_hooks"),
        ({"mounts": ["all://"]}, "mounts"),
        ({"headers": 7}, "headers"),
        ({"headers": {"x-key": 7}}, "headers"),
    ],
)
def test_options_that_httpx_does_not_know_are_refused_at_once(options, told):
    with pytest.raises(ConfigurationError, match=told) as caught:
        RemoteQueue(base_url="http://jobs.test", http_options=options)
    assert "http_options" in str(caught.value)


@pytest.mark.parametrize("value", ["hidden\n", " hidden", "hid\r\nden", "hid\0den", "hiddén"])
def test_a_header_that_no_request_can_carry_is_refused_and_not_shown(value):
    for headers in ({"x-key": value}, [("x-key", value)]):
        with pytest.raises(ConfigurationError, match="http_options") as caught:
            RemoteQueue(base_url="http://jobs.test", http_options={"headers": headers})
        assert "hid" not in "".join(traceback.format_exception(caught.value)).replace(__file__, "")


def test_headers_are_added_to_those_that_are_sent_anyway(api):
    options = {
        "transport": httpx.MockTransport(api.handle),
        "headers": {"X-Key": "k", "Accept": "*/*"},
    }
    queue = RemoteQueue(base_url="http://jobs.test", secret=SECRET, http_options=options)
    queue.stats()
    headers = api.seen[0].headers
    assert (headers["x-key"], headers["accept"]) == ("k", "*/*")
    assert headers["user-agent"].startswith("vtrr-django/")


@pytest.mark.filterwarnings("ignore:.*verify=.*deprecated:DeprecationWarning")
@pytest.mark.parametrize(
    "options",
    [
        {"proxy": "nonsense"},
        {"verify": "/no/such/authorities.pem"},
        {"mounts": {"all://[::": None}},
    ],
)
def test_options_that_httpx_rejects_are_a_configuration_error(options, closed_url):
    queue = RemoteQueue(base_url=closed_url, http_options=options)
    for call in (queue.stats, lambda: asyncio.run(queue.astats()), queue.worker().run):
        with pytest.raises(ConfigurationError, match="http_options"):
            call()


TRANSPORT_OPTIONS = [
    pytest.param(lambda transport: {"transport": transport}, id="transport"),
    pytest.param(lambda transport: {"mounts": {"all://": transport}}, id="mounts"),
]


@pytest.mark.parametrize("options", TRANSPORT_OPTIONS)
def test_async_calls_use_a_sync_transport_in_a_thread(api, closed_url, options):
    threads = []

    class SyncTransport(httpx.BaseTransport):
        def handle_request(self, request):
            threads.append(threading.current_thread())
            return api.handle(request)

    async def publish():
        given = options(SyncTransport())
        async with RemoteQueue(base_url=closed_url, secret=SECRET, http_options=given) as queue:
            return await queue.apublish(Note())

    assert [asyncio.run(publish())] == list(api.jobs)
    assert threading.current_thread() not in threads


@pytest.mark.parametrize("options", TRANSPORT_OPTIONS)
def test_sync_calls_reject_an_async_transport(api, closed_url, options):
    class AsyncTransport(httpx.AsyncBaseTransport):
        async def handle_async_request(self, request):
            return api.handle(request)

    given = options(AsyncTransport())
    with RemoteQueue(base_url=closed_url, secret=SECRET, http_options=given) as queue:
        for call in (queue.stats, queue.worker().run):
            with pytest.raises(ConfigurationError, match=r"http_options.*AsyncTransport"):
                call()
        assert [asyncio.run(queue.apublish(Note()))] == list(api.jobs)


def test_sync_event_hooks_run_in_sync_and_async_calls(api):
    hooks = {"request": [lambda request: request.headers.update({"x-key": "k"})]}
    options = {"event_hooks": hooks, "transport": httpx.MockTransport(api.handle)}
    with RemoteQueue(base_url="http://jobs.test", secret=SECRET, http_options=options) as queue:
        assert queue.lease() == asyncio.run(queue.alease()) == []
    assert [request.headers["x-key"] for request in api.seen] == ["k", "k"]


def test_async_event_hooks_run_in_async_calls_and_are_refused_in_sync_calls(api):
    async def add_key(request):
        request.headers["x-key"] = "k"

    options = {"event_hooks": {"request": [add_key]}, "transport": httpx.MockTransport(api.handle)}
    with RemoteQueue(base_url="http://jobs.test", secret=SECRET, http_options=options) as queue:
        assert asyncio.run(queue.alease()) == []
        with pytest.raises(ConfigurationError, match="add_key"):
            queue.lease()
    assert [request.headers["x-key"] for request in api.seen] == ["k"]
