"""Sign, send and retry requests.

Each operation is written once for both sync and async callers, as a generator (a *flow*) in the
style of httpx's ``auth_flow()``. A flow yields requests to send, or seconds to sleep.
``Transport.run()`` and ``Transport.arun()`` do the I/O.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeVar, cast

import httpx

from vtrr_django.client.connections import Connections
from vtrr_django.client.errors import parse_response
from vtrr_django.client.serialization import ResponseBody
from vtrr_django.domain.http.protocol import CONCURRENCY_HEADER, GENERATED_IDS_HEADER
from vtrr_django.domain.http.signature import signed_headers
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.limits.throttles import parse_retry_after

MIN_BACKOFF, MAX_BACKOFF = 0.25, 5.0
CONNECT_TIMEOUT: Final = 5.0

_NOT_SENT: Final = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError)


class HttpCall(NamedTuple):
    """A POST request, or a GET request if it has no content."""

    route: str
    content: bytes
    wait: float
    slots: int
    generated_ids: bool


T = TypeVar("T")
Flow = Generator[HttpCall | float, Any, T]


@dataclass(frozen=True, kw_only=True)
class Transport:
    """Sends the requests of one queue. Threads and event loops can share it."""

    base_url: str
    queue_name: str
    secret: str | None = field(repr=False)
    timeout: float
    retry_seconds: float
    connections: Connections

    def request(
        self,
        route: str,
        content: bytes = b"",
        *,
        idempotent: bool = True,
        retry: bool = True,
        wait: float = 0.0,
        slots: int = 0,
        generated_ids: bool = False,
    ) -> Flow[ResponseBody]:
        """Make a request, retrying temporary failures with exponential backoff and jitter.

        A request that isn't idempotent is only retried if it can't have reached the server.
        ``wait`` extends the read timeout for a long poll. ``slots`` is a worker's concurrency.
        ``generated_ids`` is whether the caller has chosen none of the new jobs' ids.
        """
        deadline = time.monotonic() + (self.retry_seconds if retry else 0.0)
        backoff = MIN_BACKOFF
        while True:
            sent_at = time.monotonic()
            result = yield HttpCall(route, content, wait, slots, generated_ids)
            try:
                data = parse_response(result, self.base_url, signed=self.secret is not None)
                return ResponseBody(data, self.base_url, time.monotonic() - sent_at)
            except StoreUnavailable:
                remaining = deadline - time.monotonic()
                if remaining <= 0 or not (idempotent or isinstance(result, _NOT_SENT)):
                    raise
            delay = _retry_after(result) + backoff * random.uniform(0.5, 1.0)  # noqa: S311
            yield min(delay, remaining)
            backoff = min(MAX_BACKOFF, backoff * 2)

    def run(self, flow: Flow[T]) -> T:
        """Run a flow and return its result."""
        try:
            step = next(flow)
            while True:
                step = flow.send(self._perform(step))
        except StopIteration as stop:
            return cast("T", stop.value)

    async def arun(self, flow: Flow[T]) -> T:
        """Asynchronous version of :meth:`run`."""
        try:
            step = next(flow)
            while True:
                step = flow.send(await self._aperform(step))
        except StopIteration as stop:
            return cast("T", stop.value)

    def _perform(self, step: HttpCall | float) -> httpx.Response | httpx.RequestError | None:
        if not isinstance(step, HttpCall):
            time.sleep(step)
            return None
        while True:
            client = self.connections.sync_client()
            try:
                return client.send(self._build(client, step))
            except httpx.RequestError as error:
                return error
            except RuntimeError:
                if not client.is_closed:  # Otherwise another thread closed it, so use a new one.
                    raise

    async def _aperform(self, step: HttpCall | float) -> httpx.Response | httpx.RequestError | None:
        if not isinstance(step, HttpCall):
            await asyncio.sleep(step)
            return None
        if not self.connections.supports_async:
            return await asyncio.to_thread(self._perform, step)
        while True:
            client = await self.connections.async_client()
            try:
                return await client.send(self._build(client, step))
            except httpx.RequestError as error:
                return error
            except RuntimeError:
                if not client.is_closed:
                    raise

    def _build(self, client: httpx.Client | httpx.AsyncClient, step: HttpCall) -> httpx.Request:
        connect = min(CONNECT_TIMEOUT, self.timeout)
        request = client.build_request(
            "POST" if step.content else "GET",
            f"{self.base_url}/{self.queue_name}/{step.route}",
            content=step.content,
            headers={"content-type": "application/json"} if step.content else None,
            timeout=httpx.Timeout(self.timeout, connect=connect, read=self.timeout + step.wait),
        )
        if step.slots:
            request.headers[CONCURRENCY_HEADER] = str(step.slots)
        if step.generated_ids:
            request.headers[GENERATED_IDS_HEADER] = "1"
        # Every attempt needs a new nonce. An httpx.Auth would replace the one in http_options.
        if self.secret is not None:
            headers = signed_headers(self.secret, request.method, request.url.path, step.content)
            request.headers.update(headers)
        return request


def _retry_after(result: httpx.Response | httpx.RequestError) -> float:
    header = result.headers.get("retry-after", "") if isinstance(result, httpx.Response) else ""
    return min(MAX_BACKOFF, max(0.0, parse_retry_after(header) or 0.0))
