"""A project that uses make_fair(): its app in the test's process, its queues and its workers."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import redis
from celery import Celery, _state
from celery.backends.redis import RedisBackend

from tests import launcher
from tests.contract.stores import Store
from tests.contrib.celery.fair.project import tasks
from tests.contrib.celery.fair.project.plan import PROJECT, Plan
from tests.races.journal import Journal
from tests.races.waiting import until
from vtrr_django import Queue, current_tenant, get_queue, tenant
from vtrr_django.contrib.celery import make_fair
from vtrr_django.domain.job import JobInfo
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.all_tenants import or_all

QUEUES = ("main", "mail", "plain")
COMPLETED = "completed"


class Start(NamedTuple):
    """What a task saw when it started."""

    tenant: str | None
    label: str
    scope: str | None
    retries: int


class Site:
    """Methods that return jobs or starts only return those of the current tenant.

    That includes tenants whose keys start with its key.

    Attributes:
        app: The current Celery app, which sends the tasks of ``project.tasks``.
        plain_app: An app with the same settings that doesn't use ``make_fair()``.
    """

    def __init__(self, plan: Plan, folder: Path, store: Store) -> None:
        self.plan, self.folder, self.store = plan, folder, store
        self.journal = Journal(Path(plan.journal))
        self.concurrency = 2
        self._processes: list[launcher.Process] = []
        self._apps: list[Celery] = []
        self._numbers = itertools.count()
        self._previous_app = _state._tls.current_app
        self.plain_app = self.new_app()
        self.app = self.new_app()
        make_fair(self.app, queues=plan.mapping)
        self.queue, self.mail = map(get_queue, plan.mapping.values())

    def new_app(self, **settings: Any) -> Celery:
        """Create an app that doesn't use ``make_fair()`` yet, and make it the current one."""
        self._apps.append(app := Celery("web"))
        app.conf.update(self.plan.celery_settings(), **settings)
        return app

    def remove_make_fair(self) -> None:
        self.plain_app.set_current()
        for queue in (self.queue, self.mail):
            queue.hold_for(None)

    def close(self) -> None:
        for process in self._processes:
            process.kill()
            print(process.err)  # noqa: T201 - pytest shows this if the test has failed
        self.remove_make_fair()
        self._clear_servers()
        for app in self._apps:
            disconnect(app.backend)
            app.close()
        _state._tls.current_app = self._previous_app
        self.journal.close()

    def _clear_servers(self) -> None:
        run, conf = self.plan.run, self.app.conf
        if conf.broker_url.startswith("amqp"):
            with self.app.connection_for_write() as connection:
                for name in QUEUES:
                    connection.default_channel.queue_delete(self.plan.celery_queue(name))
                for name in ("{}.main", "{}.topic", "{}.events", "{}.pidbox", "reply.{}.pidbox"):
                    connection.default_channel.exchange_delete(name.format(run))
        clients = [
            redis.Redis.from_url(url)
            for url in {conf.broker_url, conf.result_backend}
            if url.startswith("redis")
        ]
        if self.store.name == "redis":
            clients.append(self.queue.engine.commands.client)  # type: ignore[attr-defined]
        for client in clients:
            with client:
                for key in client.scan_iter(f"*{run}*", count=1000):
                    client.delete(key)

    # Processes

    def environment(self, **changes: Any) -> dict[str, str]:
        """Return the environment for a process, with changes to the plan."""
        plan = replace(self.plan, **changes)
        return {**plan.environment(), "DJANGO_SETTINGS_MODULE": f"{PROJECT}.settings"}

    def celery(self, *arguments: str, **changes: Any) -> launcher.Process:
        """Start a ``celery`` command, which ends with the site."""
        process = launcher.start(
            *("-m", "celery", "-A", f"{PROJECT}.celery", *arguments, "-l", "INFO"),
            env={**self.environment(**changes), "C_FORCE_ROOT": "1"},  # For pickle.
            preload="celery.bin.celery",
            fresh="gevent" in arguments,  # It patches modules before they are imported.
        )
        self._processes.append(process)
        return process

    def start_worker(
        self, pool: str, *arguments: str, queues: tuple[str, ...] = QUEUES, **changes: Any
    ) -> launcher.Process:
        """Start a worker, and wait until it is ready."""
        self.worker_name = f"{self.plan.run}-{len(self._processes)}@test"
        self.concurrency = 1 if pool == "solo" else self.concurrency
        self.worker = self.celery(
            *("worker", "-P", pool, "-c", str(self.concurrency), "-n", self.worker_name),
            *("-Q", ",".join(map(self.plan.celery_queue, queues))),
            *("--without-gossip", "--without-mingle", *arguments),
            **changes,
        )
        self.worker.wait_for(" ready.")
        return self.worker

    def control(self, command: str, **arguments: Any) -> Any:
        """Send a remote control command to the last worker, and return its reply."""

        def send() -> Any:  # A Redis broker drops commands until the worker has subscribed.
            return self.app.control.broadcast(
                command, arguments, destination=[self.worker_name], reply=True
            )

        return until(send, f"a reply to {command}")[0][self.worker_name]

    def flag(self) -> str:
        """Return a path for the "wait" step. The task continues when the file exists."""
        return str(self.folder / f"flag-{next(self._numbers)}")

    @contextmanager
    def occupied(self, slots: int) -> Iterator[None]:
        """Keep some of the pool's slots busy with another tenant's tasks."""
        flag = self.flag()
        with tenant(f"busy-{next(self._numbers)}"):
            for number in range(slots):
                tasks.work.delay(number, ["wait", flag])
            self.starts(slots)
        try:
            yield
        finally:
            Path(flag).touch()

    @contextmanager
    def in_order(self) -> Iterator[None]:
        """Run one task at a time, so that tasks start in the order in which they are leased."""
        with self.occupied(self.concurrency - 1):
            yield

    @contextmanager
    def paused(self, *keys: str) -> Iterator[None]:
        """Hold back the jobs of these tenants, or the current one, and then release all at once."""
        keys = keys or (current_tenant(),)
        # A lease that is in progress doesn't see the queue's pause, but does see a tenant's.
        for key in (None, *keys):
            self.queue.pause(or_all(key))
        try:
            yield
        finally:
            for key in (*keys, None):
                self.queue.resume(or_all(key))

    def serialize_attempts(self) -> None:
        """Keep an attempt's RETRY state from overwriting the result of an immediate retry."""
        self.queue.set_partition(current_tenant(), limit=1)

    def expire_leases(self) -> None:
        self.store.advance(self.queue.name, 7200)
        self.queue.reclaim()

    # Observations

    def starts(self, count: int = 0) -> list[Start]:
        """Wait until tasks have started ``count`` times, and return all starts."""
        key = current_tenant()

        def find() -> list[Start]:
            starts = itertools.starmap(Start, self.journal.said("start"))
            return [start for start in starts if (start.tenant or "").startswith(key)]

        until(lambda: len(find()) >= count, lambda: f"{count} starts, not {find()}")
        return find()

    def labels(self, count: int = 0) -> list[str]:
        return [start.label for start in self.starts(count)]

    def recorded(self, what: str, first: Any, count: int = 0) -> list[tuple[Any, ...]]:
        """Wait for ``count`` journal entries with this first word, and return their other words."""

        def find() -> list[tuple[Any, ...]]:
            return [words[1:] for words in self.journal.said(what) if words[0] == first]

        until(lambda: len(find()) >= count, lambda: f"{count} {what} entries, not {find()}")
        return find()

    def jobs(self, state: str = "ready", queue: Queue | None = None) -> list[JobInfo]:
        jobs = (queue or self.queue).jobs(state, limit=1000).jobs
        return [job for job in jobs if job.partition_key.startswith(current_tenant() or "")]

    def history(self, count: int = 0, queue: Queue | None = None) -> list[Any]:
        """Wait until ``count`` jobs have finished, and return them in the order they were sent."""
        queue = queue or self.queue
        filters = {"queue": queue.name, "partition_key__startswith": current_tenant() or ""}

        def find() -> list[Any]:
            queue.archive()
            tables = (m.objects.using(queue.config.database) for m in (CompletedJob, FailedJob))
            rows = [row for table in tables for row in table.filter(**filters)]
            return sorted(rows, key=lambda row: row.id)

        until(lambda: len(find()) >= count, lambda: f"{count} finished jobs, not {find()}")
        return find()

    def outcomes(self, count: int) -> list[str]:
        """Like :meth:`history`, but return ``COMPLETED`` or the name of each job's exception."""
        return [
            row.error_class.rpartition(".")[2] if isinstance(row, FailedJob) else COMPLETED
            for row in self.history(count)
        ]

    def published(self, name: str = "main") -> list[Any]:
        """Remove the messages of a Celery queue from the broker, and return them."""
        with self.app.connection_for_read() as connection:
            queue = self.app.amqp.queues[self.plan.celery_queue(name)](connection.default_channel)
            queue.declare()
            return list(iter(lambda: queue.get(no_ack=True), None))


def disconnect(backend: Any) -> None:
    """Close a Redis result backend. Its unread results would otherwise reconnect it later."""
    if isinstance(backend, RedisBackend):
        backend.result_consumer.stop()
        backend.result_consumer._pubsub = None
        backend.client.connection_pool.disconnect()


def outcome(result: Any) -> Any:
    """Wait for an ``AsyncResult``, and return its value or exception."""
    until(result.ready, lambda: f"task {result.id}, which is {result.state}")
    return result.result
