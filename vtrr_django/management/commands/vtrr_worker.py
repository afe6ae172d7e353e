"""The ``vtrr_worker`` command."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Sequence
from dataclasses import fields
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.db import connections
from django.utils import autoreload
from django.utils.module_loading import autodiscover_modules

from vtrr_django.conf import get_config, get_settings
from vtrr_django.connections import DjangoHooks, close_before_fork, pool_size
from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import UnknownQueueError
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.management.commands._base import (
    QueueCommand,
    add_queues_argument,
    require_tables,
    select_queues,
)
from vtrr_django.management.commands._logging import log_to_stderr
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import known_queues
from vtrr_django.worker import Worker, WorkerSummary, replace_process
from vtrr_django.worker.heartbeat_file import HeartbeatFile
from vtrr_django.worker.pool import ProcessPool

BACKOFF_INTERVAL = 2.0
RELOAD_SECONDS = 5.0
"""How long to wait for leases to be released before reloading."""

_OUTCOMES = {"lost": "lost the lease", "died": "exited unexpectedly", "stuck": "timed out"}

logger = logging.getLogger("vtrr_django.commands")


class Command(QueueCommand):
    """Run a worker in this process, or several in child processes."""

    help = (
        "Runs jobs. Tasks are loaded from the tasks module of each installed app. On SIGTERM or "
        "Ctrl-C, the worker finishes its running jobs and exits. A second signal returns them to "
        "the queue and exits immediately."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queues_argument(parser, "all configured queues without a CELERY_QUEUE")
        parser.add_argument(
            "--concurrency",
            type=int,
            default=1,
            metavar="N",
            help="The number of jobs that a process runs at once, in threads. Default: 1.",
        )
        parser.add_argument(
            "--processes",
            type=int,
            default=1,
            metavar="N",
            help=(
                "The number of worker processes, for CPU-bound jobs. A process that exits is "
                "replaced. Default: 1."
            ),
        )
        parser.add_argument(
            "--burst",
            action="store_true",
            help="Exit when there are no more jobs to run now. Default: keep waiting for jobs.",
        )
        parser.add_argument(
            "--max-jobs",
            type=int,
            metavar="N",
            help=(
                "Exit after running N jobs. With --processes, the limit applies to each process, "
                "which is then replaced unless --burst is set. Default: no limit."
            ),
        )
        parser.add_argument(
            "--reload",
            action="store_true",
            help=(
                "Restart when the code changes, and return running jobs to the queue. For "
                "development. Cannot be combined with --burst, --max-jobs or --processes."
            ),
        )
        parser.add_argument(
            "--poll-interval",
            type=float,
            default=0.5,
            metavar="SECONDS",
            help=(
                "Seconds between polls. While the queue stays empty, shorter intervals increase "
                "to 2 seconds. On PostgreSQL, Redis and SQLite, a new job also wakes the worker. "
                "Default: 0.5."
            ),
        )
        parser.add_argument(
            "--worker-id",
            metavar="ID",
            help="The worker's name in logs and the admin. Default: host:pid:random.",
        )
        parser.add_argument(
            "--heartbeat-file",
            metavar="PATH",
            help=(
                'Write "UNIX-TIME WORKER-ID" to this file every 5 seconds while the worker is '
                "healthy, and delete it on exit. Use it for liveness probes, with a separate file "
                "for each worker. Default: no file."
            ),
        )

    def get_check_kwargs(self, options: Any) -> Any:
        """Defer the system checks until :meth:`_prepare` has loaded the tasks."""
        return {"tags": set()}

    def handle(self, *args: Any, **options: Any) -> None:
        if options["reload"] and (options["burst"] or options["max_jobs"] is not None):
            raise CommandError("--reload cannot be combined with --burst or --max-jobs.")
        _check_processes(options)
        queues = _queues(options["queue"])
        worker = _worker(queues, options)
        with log_to_stderr(options["verbosity"]):
            if options["processes"] > 1:
                self._work_in_processes(queues, options)
                return
            if options["reload"]:
                self._work_and_reload(queues, worker, options)
                return
            self._prepare(queues, options)
            restore = worker.install_signal_handlers()
            try:
                self._work(worker, options)
            finally:
                restore()

    def _prepare(self, queues: Sequence[Queue], options: dict[str, Any]) -> None:
        autodiscover_modules("tasks")
        if not options["skip_checks"]:
            self.check()
        require_tables(queues)
        _log_registered_tasks(queues)
        _warn_about_small_pools(queues, options["concurrency"])
        for connection in connections.all(initialized_only=True):
            if not connection.in_atomic_block:
                connection.close()  # the worker's threads have their own

    def _work(self, worker: Worker, options: dict[str, Any]) -> None:
        summary = worker.run()
        self.info(_format_summary(summary), options)

    def _work_in_processes(self, queues: Sequence[Queue], options: dict[str, Any]) -> None:
        numbers = range(1, options["processes"] + 1)
        workers = [_worker(queues, options, number) for number in numbers]
        heartbeat = None
        if options["heartbeat_file"] is not None:
            worker_id = options["worker_id"] or new_worker_id()
            heartbeat = HeartbeatFile(options["heartbeat_file"], worker_id)
        DjangoHooks().before_run()
        self._prepare(queues, options)
        close_before_fork()
        self.info(_format_summary(ProcessPool(workers, heartbeat).run()), options)

    def _work_and_reload(
        self, queues: Sequence[Queue], worker: Worker, options: dict[str, Any]
    ) -> None:
        started, finished = threading.Event(), threading.Event()

        def work() -> None:
            started.set()
            try:
                self._prepare(queues, options)
                self._work(worker, options)
            finally:
                finished.set()

        try:
            autoreload.run_with_reloader(work)
        finally:
            # The process is exiting because of a code change or Ctrl-C, so release its jobs.
            worker.abort()
            if started.is_set():
                finished.wait(RELOAD_SECONDS)


def _check_processes(options: dict[str, Any]) -> None:
    if options["processes"] < 1:
        raise CommandError(f"--processes must be at least 1, not {options['processes']}.")
    if options["processes"] > 1 and options["reload"]:
        raise CommandError("--reload cannot be combined with --processes.")
    if options["processes"] > 1 and not hasattr(os, "fork"):
        raise CommandError("--processes is not supported on Windows. Start several workers.")


def _worker(queues: Sequence[Queue], options: dict[str, Any], number: int = 0) -> Worker:
    """Return the only worker, or the worker for child process ``number``."""

    def numbered(option: str) -> Any:
        return f"{options[option]}.{number}" if number and options[option] else options[option]

    return Worker(
        queues,
        worker_id=numbered("worker_id"),
        concurrency=options["concurrency"],
        poll_interval=options["poll_interval"],
        backoff_interval=max(BACKOFF_INTERVAL, options["poll_interval"]),
        burst=options["burst"],
        max_jobs=options["max_jobs"],
        hooks=DjangoHooks(),
        replace=None if number else replace_process,
        heartbeat_file=numbered("heartbeat_file"),
    )


def _queues(names: Sequence[str] | None) -> list[Queue]:
    queues = select_queues(names)
    if names is None:
        queues = [queue for queue in queues if queue.config.celery_queue is None]
    if not queues:
        raise CommandError(
            "Every configured queue has a CELERY_QUEUE. Start a Celery worker, or choose a queue "
            "with --queue to run it here."
        )
    return queues


def _warn_about_small_pools(queues: Sequence[Queue], concurrency: int) -> None:
    """Warn if a lease could expire while its renewal waits for a pooled connection."""
    stores = {(queue.config.place, queue.config.database) for queue in queues}
    for alias in sorted({alias for _, alias in stores}):
        # One per job, one for each store's maintenance, and two for renewals and outcomes.
        needed = concurrency + 2 + [history for _, history in stores].count(alias)
        size = pool_size(connections[alias])
        if size is not None and size < needed:
            logger.warning(
                "The connection pool of database %s has size %d, but a worker with concurrency %d "
                "needs %d connections. Leases may expire while jobs are running. Set "
                "OPTIONS['pool'] to {'max_size': %d} or more.",
                *(alias, size, concurrency, needed, needed),
            )


def _log_registered_tasks(queues: Sequence[Queue]) -> None:
    for queue in queues:
        names = sorted(queue.runnables)
        if names:
            logger.info("Registered tasks for queue %s: %s.", queue.name, ", ".join(names))
        elif not get_settings().django_tasks:
            logger.warning(
                "Queue %s has no registered tasks or handlers, so this worker cannot run its "
                "jobs. Define them in the tasks module of an installed app.",
                queue.name,
            )
    for queue in known_queues():
        if queue.runnables:
            try:
                get_config(queue.name)
            except UnknownQueueError as error:
                logger.warning(
                    "Tasks registered on queue %s cannot be enqueued. %s", queue.name, error
                )


def _format_summary(summary: WorkerSummary) -> str:
    outcomes = [
        f"{getattr(summary, field.name):,} {_OUTCOMES.get(field.name, field.name)}"
        for field in fields(summary)
        if field.name not in {"jobs", "released", "aborted"} and getattr(summary, field.name)
    ]
    text = f"Finished {pluralize(summary.jobs, 'job run')}"
    text += f": {', '.join(outcomes)}." if outcomes else "."
    if summary.released:
        text += f" Returned {pluralize(summary.released, 'job')} to the queue."
    return text
