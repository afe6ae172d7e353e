"""A site under test: its queues as the web process sees them, and its workers."""

from __future__ import annotations

import importlib
import itertools
from datetime import timedelta
from pathlib import Path
from typing import Any

import kombu
import redis
from celery import Celery, _state

from tests import launcher
from tests.contract.stores import Store
from tests.contrib.celery.project.plan import Plan
from tests.races.journal import Journal
from tests.races.waiting import until
from vtrr_django import Queue, get_queue
from vtrr_django.models import CompletedJob, FailedJob

PROJECT = "tests.contrib.celery.project"


class Site:
    """The queues of one plan.

    Attributes:
        tasks: by the short name of their queue.
        app: the Celery app of this process.
    """

    def __init__(self, plan: Plan, folder: Path, store: Store) -> None:
        self.plan = plan
        self.folder = folder
        self._store = store
        self._processes: list[launcher.Process] = []
        self._flags = itertools.count()
        self._current = _state._tls.current_app
        self.app = Celery("web", broker=plan.broker, set_as_current=True)
        self.app.conf.update(plan.celery)
        self.app.finalize()
        module = importlib.import_module("tests.contrib.celery.project.tasks")
        if module.plan.run != plan.run:
            module = importlib.reload(module)
        self.tasks: dict[str, Any] = module.TASKS
        self.journal = Journal(Path(plan.journal))

    def close(self) -> None:
        for process in self._processes:
            process.kill()
            print(process.err[-5000:])  # noqa: T201 - pytest shows this if the test has failed
        self._clear_servers()
        for queue in self.plan.queues:  # The system checks would report them.
            self.queue(queue).schedules.clear()
        self.app.close()
        _state._tls.current_app = self._current
        self.journal.close()

    def _clear_servers(self) -> None:
        """Leave nothing of this run in servers that outlive it."""
        with self.app.connection_for_write() as connection:
            if connection.transport.driver_type == "amqp":
                for queue in self.plan.queues:
                    connection.default_channel.queue_delete(self.plan.name_of(queue))
        if self.plan.broker.startswith("redis"):  # The Redis store is in the same database.
            with redis.Redis.from_url(self.plan.broker) as client:
                for key in client.scan_iter(f"*{self.plan.run}*", count=1000):
                    client.delete(key)

    def celery(self, *arguments: str, settings: str = f"{PROJECT}.settings") -> launcher.Process:
        """Start a ``celery`` command, which ends with the site."""
        process = launcher.start(
            *("-m", "celery", "-A", PROJECT, *arguments, "-l", "INFO"),
            env={**self.plan.environment(), "DJANGO_SETTINGS_MODULE": settings},
            preload="celery.bin.celery",
            fresh=bool({"gevent", "eventlet"} & {*arguments}),  # They patch before any import.
        )
        self._processes.append(process)
        return process

    def worker(self, *arguments: str, **keywords: str) -> launcher.Process:
        """Start a worker, and wait until it is ready."""
        queues = ",".join(self.plan.name_of(queue) for queue in self.plan.queues)
        name = f"{self.plan.run}-{len(self._processes)}@test"
        options = ("-Q", queues, "-n", name, "--without-gossip", "--without-mingle")
        worker = self.celery("worker", *options, *arguments, **keywords)
        worker.wait_for(" ready.")
        return worker

    def all_up(self) -> bool:
        """Return whether every worker that was started is alive."""
        return all(process.running for process in self._processes)

    def queue(self, name: str) -> Queue:
        return get_queue(self.plan.name_of(name))

    def flag(self) -> Path:
        """Return the path of a file that is not there yet."""
        return self.folder / f"flag-{next(self._flags)}"

    def enqueue(self, queue: str, label: str, *steps: Any, **options: Any) -> str:
        options.setdefault("partition_key", "a")
        job_id: str = self.tasks[queue].enqueue(label, *steps, **options)
        return job_id

    def send(self, name: str, task_id: str | None = None, **kwargs: Any) -> None:
        """Send a Celery message to the worker."""
        self.app.send_task(name, kwargs=kwargs, task_id=task_id, queue=self.plan.name_of("plain"))

    def expire_leases(self, queue: str) -> None:
        self._store.advance(self.plan.name_of(queue), 7200)

    def purge_triggers(self, queue: str) -> None:
        with self.app.connection_for_write() as connection:
            connection.default_channel.queue_purge(self.plan.name_of(queue))
        assert self.triggers(queue) == 0

    def wait_for_lease(self, queue: str, job_id: str, length: timedelta) -> None:
        """Wait until a job's lease has been extended beyond the given length."""

        def extended() -> Any:
            job: Any = self.queue(queue).job(job_id)
            return job.lease_expires_at and job.lease_expires_at - job.enqueued_at > length

        until(extended, "the lease to be extended")

    def warned(self, job_id: str) -> bool:
        """Return whether a worker has logged a warning about a job, other than a retry."""
        return ("WARNING", job_id) in self.journal.said("log")

    def message_ids(self, label: str) -> list[str]:
        """Return the id of the Celery message that ran each attempt."""
        return [words[3] for words in self.journal.said("start") if words[0] == label]

    def starts(self, label: str) -> list[tuple[int, int]]:
        """Return ``(retries, timeouts)`` of every start of a job."""
        return [(words[1], words[2]) for words in self.journal.said("start") if words[0] == label]

    def heard(self, what: str, *words: Any, count: int = 1) -> list[tuple[Any, ...]]:
        """Wait until something was said so often; return it."""

        def look() -> list[tuple[Any, ...]]:
            said = [one for one in self.journal.said(what) if one[: len(words)] == words]
            return said if len(said) >= count else []

        return until(look, f"{what} {words} to be said {count} times")

    def end_of(self, queue: str, job_id: str) -> str:
        """Wait until a job has ended; return ``"completed"``, or its dead letter's class."""

        def look() -> str | None:
            self.queue(queue).engine.archive()
            alias = self.queue(queue).config.database
            if CompletedJob.objects.using(alias).filter(id=job_id).exists():
                return "completed"
            failed = FailedJob.objects.using(alias).filter(id=job_id).first()
            return (
                None if failed is None else (failed.error_class.rpartition(".")[2] or failed.reason)
            )

        return until(look, f"job {job_id} to end") or ""

    def counts(self, queue: str, job_id: str) -> tuple[int, int]:
        """Return the retries and timeouts that the history tells of a job that has ended."""
        alias = self.queue(queue).config.database
        for model in (CompletedJob, FailedJob):
            rows: Any = model._default_manager.using(alias).filter(id=job_id)
            for found in rows.values_list("delivery_count", "timeouts"):
                return tuple(found)  # type: ignore[return-value]
        raise AssertionError(f"job {job_id} is not in the history")

    def idle(self, queue: str) -> None:
        """Wait until a queue has no job, and no trigger waits."""

        def look() -> bool:
            stats = self.queue(queue).engine.stats()
            return not (stats.ready or stats.leased or stats.scheduled or self.triggers(queue))

        until(look, f"queue {queue} to be idle")

    def triggers(self, queue: str) -> int:
        """Return how many messages wait in the broker, counted by a connection of its own."""
        name = self.plan.name_of(queue)
        if self.plan.broker.startswith("redis"):
            lists = [name, *(f"{name}\x06\x16{step}" for step in (3, 6, 9))]
            with redis.Redis.from_url(self.plan.broker) as client:
                return sum(client.llen(f"{self.plan.run}:{one}") for one in lists)
        with kombu.Connection(self.plan.broker) as connection:
            try:
                declared = connection.channel().queue_declare(name, passive=True)
            except connection.channel_errors:
                return 0
            return int(declared.message_count)
