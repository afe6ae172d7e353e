"""``RemoteQueue``, which enqueues and runs jobs through the HTTP API."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from typing import Any, Literal, Self

from django.conf import settings

from vtrr_django.client.connections import Connections
from vtrr_django.client.leases import RemoteLeases
from vtrr_django.client.options import check_base_url, check_http_options, check_secret
from vtrr_django.client.serialization import chunks, dump, dump_job, dump_list
from vtrr_django.client.transport import Flow, Transport
from vtrr_django.conf import parsers
from vtrr_django.domain.context.current_batch import warn_if_in_batch
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.context.propagation import Propagator, check_propagators
from vtrr_django.domain.http.protocol import MAX_LEASE_SECONDS, MAX_WAIT, MIN_LEASE_SECONDS
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.payloads.payload import ClientLimit
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.retry import RetryPolicy
from vtrr_django.domain.values import (
    Duration,
    Key,
    check_queue_name,
    check_seconds,
    describe,
)
from vtrr_django.exceptions import ConfigurationError, QuotaExceeded, ValidationError
from vtrr_django.execution.enqueued import ENQUEUED, refused
from vtrr_django.execution.logs import logger
from vtrr_django.queues.all_tenants import ALL_TENANTS, changed_tenant
from vtrr_django.queues.limits.successors import is_successor
from vtrr_django.queues.limits.throttles import check_throttle
from vtrr_django.queues.limits.waiters import waiter_lock
from vtrr_django.tasks.items import Items
from vtrr_django.tasks.messages import message_item, message_items
from vtrr_django.tasks.task import Task
from vtrr_django.worker import Worker, WorkerSummary

MAX_JOBS_PER_REQUEST = 500
MAX_PAYLOAD_BYTES = ClientLimit(15 * 1024 * 1024)  # The server enforces the queue's own limit.

DEFAULT_WAIT = 2.0
"""Seconds that an idle worker long-polls. It is well below Docker's stop timeout of 10.

A stopping worker finishes its poll, because cancelling it could strand jobs that were just leased.
"""

_JOB_PATH = re.compile(r"jobs\[([0-9]{1,9})\]")


class RemoteQueue(RemoteLeases):
    """A queue on an HTTP server. It is thread-safe, fork-safe and needs no Django settings.

    Its :meth:`worker` runs tasks and handlers in this process and decides how to retry them. The
    server controls shares, limits and retention.

    Requests are retried while the server is unavailable, except for claims that may have reached
    it. Job ids are generated here, so a retry creates no duplicate while the job is in the queue or
    its history. The history keeps jobs for at least two minutes, unless ``COMPLETED_RETENTION`` is
    0.

    Args:
        name: The queue's name.
        base_url: The URL of the API, such as ``https://jobs.example.com``.
        secret: The server's ``VTRR["SECRET"]``, or None if it has none.
        visibility_timeout: The lease length, from 1 to 86,400 seconds. Workers renew leases.
        retry: The default retry policy. With None, a job fails on its first exception.
        timeout: The timeout in seconds for each stage of a request.
        patience: Seconds during which a failed request is retried. The last attempt can take up to
            ``timeout`` longer. Workers wait out any outage regardless.
        http_options: Arguments for ``httpx.Client`` and ``httpx.AsyncClient``, such as ``verify``.
        context: What to carry from the code that enqueues to the jobs, as in ``VTRR["CONTEXT"]``.
        event_loop: With ``"job"``, each async job gets its own loop, as with ``EVENT_LOOP``.

    Raises:
        ConfigurationError: An argument is invalid.
    """

    def __init__(
        self,
        name: str = "default",
        *,
        base_url: str,
        secret: str | None = None,
        visibility_timeout: Duration = 30.0,
        retry: RetryPolicy | None = RetryPolicy(),  # noqa: B008 - it is frozen
        timeout: Duration = 10.0,
        patience: Duration = 30.0,
        http_options: Mapping[str, Any] | None = None,
        context: Sequence[object] = (),
        event_loop: Literal["job", "shared"] = "shared",
    ) -> None:
        try:
            self._propagators = check_propagators(context, "context")
            transport = Transport(
                queue_name=check_queue_name(name, "name"),
                base_url=(base_url := check_base_url(base_url)),
                secret=check_secret(secret),
                timeout=check_seconds(timeout, "timeout", 0.001, 3600),
                retry_seconds=check_seconds(patience, "patience", 0, 86_400),
                connections=Connections(base_url, check_http_options(http_options)),
            )
            seconds = check_seconds(
                visibility_timeout, "visibility_timeout", MIN_LEASE_SECONDS, MAX_LEASE_SECONDS
            )
        except ValidationError as error:
            raise ConfigurationError(str(error)) from error
        if retry is not None and not isinstance(retry, RetryPolicy):
            raise ConfigurationError(
                f"retry: Must be a RetryPolicy or None, not {describe(retry)}."
            )
        super().__init__(transport)
        self._config = QueueConfig(
            engine="http",
            lease_seconds=seconds,
            retry=retry,
            event_loop=parsers.event_loop(event_loop, "event_loop"),
            max_payload_bytes=MAX_PAYLOAD_BYTES,
            max_result_bytes=ClientLimit(QueueConfig().max_result_bytes),
        )

    def __repr__(self) -> str:
        return f"<RemoteQueue {self.name!r} at {self._transport.base_url}>"

    @property
    def config(self) -> QueueConfig:
        """The client-side settings: ``lease_seconds``, ``retry`` and ``event_loop``."""
        return self._config

    @property
    def propagators(self) -> Sequence[Propagator]:
        """The entries of the ``context`` argument."""
        return self._propagators

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the sync connections. They are reopened if the queue is used again."""
        self._transport.connections.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close the sync connections, and those of this event loop before it ends."""
        await self._transport.connections.aclose()

    async def apublish(self, message: object, **options: Any) -> str:
        """Asynchronous version of :meth:`publish`."""
        item = message_item(message, options, MAX_PAYLOAD_BYTES)
        return (await self._transport.arun(self._enqueue([item])))[0]

    async def apublish_many(
        self, messages: Iterable[object], *, on_commit: bool | None = None, **options: Any
    ) -> list[str]:
        """Asynchronous version of :meth:`publish_many`."""
        items = message_items(messages, options, MAX_PAYLOAD_BYTES)
        return await self._transport.arun(self._enqueue(items, "messages", on_commit))

    def put(self, task: Task | None, items: Items, partition_key: Key, **options: Any) -> list[str]:
        return self._transport.run(self._enqueue(items, task=task, key=partition_key, **options))

    async def aput(
        self, task: Task | None, items: Items, partition_key: Key, **options: Any
    ) -> list[str]:
        flow = self._enqueue(items, task=task, key=partition_key, **options)
        return await self._transport.arun(flow)

    def _enqueue(
        self,
        items: Items,
        path: str = "",
        on_commit: bool | None = None,
        task: Task | None = None,
        key: Key = "",
    ) -> Flow[list[str]]:
        if on_commit:
            raise ValidationError(
                "on_commit",
                "A remote queue does not support on_commit=True. Enqueue from a "
                "transaction.on_commit() callback instead.",
            )
        with self.build(items, path=path, task=task, partition_key=key) as jobs:
            if jobs:
                warn_if_in_batch(jobs[0].task_name, "it is sent to a remote queue")
            return (yield from self._send_jobs(jobs, path))

    def _send_jobs(self, jobs: Sequence[NewJob], path: str) -> Flow[list[str]]:
        ids: list[str] = []
        generated = not any(job.given_id for job in jobs)
        for chunk in chunks(map(dump_job, jobs), MAX_JOBS_PER_REQUEST if path else 1):
            content = dump_list("jobs", chunk) if path else chunk[0]
            try:
                body = yield from self._send_chunk(content, generated_ids=generated)
            except QuotaExceeded as error:
                error.done = len(ids)
                if not is_successor(current_job(), [job.id for job in jobs]):
                    raise refused(error) from None
                body = yield from self._send_again(chunk[0], {"successor": True})
            except ValidationError as error:
                match = _JOB_PATH.match(error.path)
                if match is None or not path:
                    raise
                # Report the position in the caller's list, not in this chunk.
                item_path = f"{path}[{len(ids) + int(match[1])}]{error.path[match.end() :]}"
                raise ValidationError(item_path, error.problem) from error
            stored = body.get_list("ids", str, len(chunk))
            if (enqueued := ENQUEUED.get()) is not None:
                enqueued.add(jobs[len(ids) : len(ids) + len(chunk)], stored)
            ids += stored
        return ids

    def _send_chunk(self, content: bytes, **options: Any) -> Flow[Any]:
        try:
            return (yield from self._transport.request("jobs", content, **options))
        except QuotaExceeded:
            if (lock := waiter_lock(current_job())) is None:
                raise
            return (yield from self._send_again(content, {"waited": {"lock": lock}}, **options))

    def _send_again(
        self, content: bytes, fields: Mapping[str, object], **options: Any
    ) -> Flow[Any]:
        """Repeat a refused request with more fields."""
        content = content[:-1] + b"," + dump(fields)[1:]
        return (yield from self._transport.request("jobs", content, **options))

    def throttle(self, seconds: Duration | str, partition_key: Key = ALL_TENANTS) -> None:
        """Start no jobs for a while. See :meth:`Queue.throttle`."""
        self._transport.run(self._throttle(seconds, partition_key))

    async def athrottle(self, seconds: Duration | str, partition_key: Key = ALL_TENANTS) -> None:
        """Asynchronous version of :meth:`throttle`."""
        await self._transport.arun(self._throttle(seconds, partition_key))

    def _throttle(self, seconds: Duration | str, partition_key: Key) -> Flow[object]:
        key = changed_tenant(partition_key)
        tenant = {} if key is None else {"partition_key": key}
        content = dump({"seconds": check_throttle(seconds), **tenant})
        return self._transport.request("throttle", content)

    def stats(self) -> dict[str, Any]:
        """Return the queue's counts and recent jobs. See :meth:`Queue.stats`."""
        return self._transport.run(self._transport.request("stats")).stats()

    async def astats(self) -> dict[str, Any]:
        """Asynchronous version of :meth:`stats`."""
        return (await self._transport.arun(self._transport.request("stats"))).stats()

    def worker(
        self,
        *,
        concurrency: int = 1,
        poll_interval: Duration = 0.5,
        backoff_interval: Duration = 2.0,
        max_empty: int = 4,
        wait: Duration = DEFAULT_WAIT,
        **options: Any,
    ) -> RemoteWorker:
        """Return a :class:`~vtrr_django.worker.Worker` for this queue, with these arguments.

        It long-polls for ``wait`` seconds, from 0 to 20, and finishes its poll before it stops.

        Raises:
            ConfigurationError: An argument is invalid.
        """
        try:
            seconds = check_seconds(wait, "wait", 0, MAX_WAIT)
        except ValidationError as error:
            raise ConfigurationError(str(error)) from error
        return RemoteWorker(
            copy(self),  # The copy shares tasks and connections, but has its own polling state.
            wait=seconds,
            concurrency=concurrency,
            poll_interval=poll_interval,
            backoff_interval=backoff_interval,
            max_empty=max_empty,
            **options,
        )


class RemoteWorker(Worker):
    """A ``Worker`` that long-polls for ``wait`` seconds, except in burst mode.

    It waits out server outages. If the server rejects the secret or the queue's name at the start
    of a run, it raises ``ConfigurationError``.
    """

    def __init__(self, source: RemoteLeases, *, wait: float, **options: Any) -> None:
        super().__init__([source], **options)
        self._source = source
        self._wait = wait
        if settings.configured and getattr(settings, "VTRR", {}).get("TENANT_SCOPE"):
            logger.warning(
                "TENANT_SCOPE doesn't apply to the jobs of remote queue %s. Enter the scope in "
                "each task, or run the queue with vtrr_worker.",
                source.name,
                extra={"queue": source.name},
            )

    def _run(self, burst: bool) -> WorkerSummary:
        self._source.check_access()
        self._source.wait = 0.0 if burst else self._wait
        return super()._run(burst)
