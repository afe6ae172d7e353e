"""The ``vtrr_worker`` command."""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import takewhile
from typing import Any, NoReturn

from django.core import checks
from django.core.management.base import CommandError, CommandParser
from django.db import connections

from vtrr_django.checks.schemas import check_tenant_schemas
from vtrr_django.conf import get_config
from vtrr_django.domain.context import startup
from vtrr_django.domain.context.environment import original_environment
from vtrr_django.exceptions import UnknownQueueError
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.execution.connections.pools import close_before_fork
from vtrr_django.execution.run import MOVED_TASK_ADVICE
from vtrr_django.execution.summary import format_summary
from vtrr_django.management.commands._base import QueueCommand, require_tables
from vtrr_django.management.commands._logging import log_to_stderr
from vtrr_django.management.commands._options import select_queues
from vtrr_django.management.commands._reloading import run_with_reloader
from vtrr_django.management.commands._worker_options import (
    add_worker_arguments,
    check_options,
    max_memory_warning,
    parse_max_memory,
)
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.recovery import QueueRecovery
from vtrr_django.queues.registry import all_queues, known_queues
from vtrr_django.tasks.discovery import load_tasks
from vtrr_django.worker import Worker, launch, replace_process
from vtrr_django.worker.child import EXIT_SECONDS, ParentLink
from vtrr_django.worker.forked_threads import lost_threads, stop_log_listeners
from vtrr_django.worker.heartbeat_file import HeartbeatFile
from vtrr_django.worker.launch import is_debugged, script_cleans_up
from vtrr_django.worker.parent import Parent, ParentOptions
from vtrr_django.worker.process import exit_hard, exit_within
from vtrr_django.worker.shutdown import join_all
from vtrr_django.worker.shutdown_timeout import stop_on_signals

BACKOFF_INTERVAL = 2.0
RELOAD_SECONDS = 5.0
"""How long to wait for leases to be released before reloading."""

CLEANUP_SECONDS = 2.0
"""How long the caller's cleanup may take after ``--shutdown-timeout``, without a parent."""

_WRAPPED = (
    "The project has code around this command. To run that code only once, %s. If each process "
    "can repeat it, use --start-method=spawn. Otherwise, --start-method=fork or --single-process "
    "silences this warning."
)
_FORKS = "worker processes are forked, so it won't see what jobs change in memory"
_STAYS = "and keep its threads (%s), jobs run in this process, so a crash ends the worker"

_NO_TASKS = (
    "Queue %s has no registered tasks or handlers, so this worker %s. If it should run them, "
    f"define or import the tasks in the tasks.py of an installed app. {MOVED_TASK_ADVICE}"
)
_POSTPONES = "will postpone its jobs"
_MAINTAINS = "maintains it, but leaves its jobs to other workers"

logger = logging.getLogger("vtrr_django.commands")


class Command(QueueCommand):
    """Run workers in child processes. ``call_command()`` runs a single one in this process."""

    help = (
        "Runs jobs. Tasks are loaded from the tasks.py of each installed app. On SIGTERM or "
        "Ctrl-C, the worker exits when its jobs have finished or yielded. A second signal returns "
        "them to the queue and exits immediately."
    )

    durations = ("poll_interval", "shutdown_timeout")

    _can_repeat = False
    """Whether running this process's command line again would run this command."""

    def run_from_argv(self, argv: list[str]) -> None:
        self._can_repeat = argv[1:] == sys.argv[1:] and bool(sys.executable and sys.orig_argv)
        super().run_from_argv(argv)

    def add_arguments(self, parser: CommandParser) -> None:
        add_worker_arguments(parser)

    def get_check_kwargs(self, options: Any) -> Any:
        """Defer the system checks until :meth:`_prepare` has loaded the tasks."""
        return {"tags": set()}

    def handle(self, *args: Any, **options: Any) -> None:
        check_options(options)
        queues = _queues(options["queue"])
        worker = _worker(queues, options)
        warning = None
        if options["max_memory"] is not None:
            warning = max_memory_warning(str(options["max_memory"]))
            options["max_memory"] = parse_max_memory(str(options["max_memory"]))
        with log_to_stderr(options["verbosity"]):
            if files := launch.inherited_files():
                link = ParentLink(files[0], files[1], options["concurrency"])
                self._prepare(queues, options, quiet=not link.assignment.first)
                _work_for(link, queues, options)
            elif options["reload"]:
                self._work_and_reload(queues, worker, options)
            else:
                if warning:
                    logger.warning(warning)
                self._start(queues, worker, options)

    def _start(self, queues: Sequence[Queue], worker: Worker, options: dict[str, Any]) -> None:
        """Run jobs in new interpreters, in forks or in this process."""
        method = "fork" if launch.must_fork() else options["start_method"]
        if method == "spawn" and not self._can_repeat:
            raise CommandError("--start-method=spawn only works on the command line.")
        wants_parent = self._can_repeat and hasattr(os, "fork") and not options["single_process"]
        is_automatic = wants_parent and method is None and not is_debugged()
        if method == "spawn" or (is_automatic and not self._is_wrapped()):
            parent_options = replace(_parent_options(options), may_fork=is_automatic)
            launch.become_parent(parent_options, verbose=options["verbosity"] >= 1)
        self._prepare(queues, options)
        forks = method == "fork" or options["processes"] > 1 or options["max_memory"]
        if forks or is_automatic:
            DjangoHooks().before_run()
            close_before_fork()  # This also ends the threads of connection pools.
        if is_automatic:
            forks = forks or not lost_threads()
            logger.warning(_WRAPPED, _FORKS if forks else _STAYS % ", ".join(lost_threads()))
        if forks:
            self._work_in_forks(queues, options)
        else:
            self._work_here(worker, options)

    def _is_wrapped(self) -> bool:
        """Return whether the project has code around this command, which must run only once."""
        subclasses = takewhile(lambda cls: cls is not Command, type(self).__mro__)
        overridden = {name for cls in subclasses for name in vars(cls)}
        return bool(overridden & {"handle", "execute", "run_from_argv"}) or script_cleans_up()

    def _prepare(
        self, queues: Sequence[Queue], options: dict[str, Any], *, quiet: bool = False
    ) -> None:
        if self._can_repeat:
            startup.inherit()  # With --reload, this is not the main thread.
        load_tasks()
        if not options["skip_checks"]:  # The checks import the URLconf, which may register tasks.
            (checks.run_checks if quiet else self.check)()
        if self._can_repeat:  # call_command() may be running in a request.
            startup.record()
        if quiet:
            connections.close_all()
            return
        require_tables(queues)
        for message in check_tenant_schemas(databases=[one.config.database for one in queues]):
            if not message.is_silenced():  # The other tenants' jobs can still run.
                logger.log(message.level, "(%s) %s %s", message.id, message.msg, message.hint)
        _log_registered_tasks(queues, are_named=options["queue"] is not None)
        for connection in connections.all(initialized_only=True):
            if not connection.in_atomic_block:
                connection.close()  # the worker's threads have their own

    def _work_here(self, worker: Worker, options: dict[str, Any]) -> None:
        with stop_on_signals(worker, options["shutdown_timeout"]):
            summary = worker.run()
        self.info(format_summary(summary), options)
        if summary.aborted and options["shutdown_timeout"] is not None:
            exit_within(CLEANUP_SECONDS)  # The released jobs are still running in their threads.
            raise SystemExit(0)

    def _work_in_forks(self, queues: Sequence[Queue], options: dict[str, Any]) -> None:
        """Fork the caller, whose settings and tasks a new interpreter might not have."""
        if threads := lost_threads():
            logger.warning(
                "Forked worker processes don't have these threads: %s.", ", ".join(threads)
            )
        start = partial(_work_in_fork, queues, options)
        parent = Parent(_parent_options(options), start, reaps_orphans=os.getpid() == 1)
        self.info(format_summary(parent.run()), options)

    def _work_and_reload(
        self, queues: Sequence[Queue], worker: Worker, options: dict[str, Any]
    ) -> None:
        started, finished = threading.Event(), threading.Event()

        def work() -> None:
            started.set()
            try:
                self._prepare(queues, options)
                self.info(format_summary(worker.run()), options)
            finally:
                finished.set()

        signal.signal(signal.SIGINT, signal.default_int_handler)  # See apps.py.
        try:
            run_with_reloader(work)
        finally:
            # The process is exiting because of a code change or Ctrl-C, so release its jobs.
            worker.abort()
            if started.is_set():
                finished.wait(RELOAD_SECONDS)


def _parent_options(options: dict[str, Any]) -> ParentOptions:
    path = options["heartbeat_file"]
    if path is not None:
        heartbeat = HeartbeatFile(path, "")
        heartbeat.create()  # Report a bad path once, before any process starts.
        heartbeat.remove()
    names = ("processes", "concurrency", "burst", "max_jobs", "worker_id", "shutdown_timeout")
    return ParentOptions(
        **{name: options[name] for name in names}, heartbeat_file=path and os.path.abspath(path)
    )


def _work_for(link: ParentLink, queues: Sequence[Queue], options: dict[str, Any]) -> None:
    worker = _worker(queues, options, link.assignment.number)
    link.run(worker, QueueRecovery(queues), options["max_memory"])


def _work_in_fork(
    queues: Sequence[Queue], options: dict[str, Any], channel: int, ledger: int
) -> NoReturn:
    try:
        _work_for(ParentLink(channel, ledger, options["concurrency"]), queues, options)
    except Exception:
        logger.exception("Worker process %s raised an exception.", os.getpid())
        exit_hard(1)
    others = [one for one in threading.enumerate() if one is not threading.current_thread()]
    join_all([thread for thread in others if not thread.daemon], EXIT_SECONDS)
    exit_within(EXIT_SECONDS)
    stop_log_listeners()
    exit_hard(0)


def _worker(queues: Sequence[Queue], options: dict[str, Any], number: int = 0) -> Worker:
    """Return the only worker, or the worker for child process ``number``."""

    def numbered(option: str) -> Any:
        return f"{options[option]}.{number}" if number and options[option] else options[option]

    worker = Worker(
        queues,
        worker_id=numbered("worker_id"),
        concurrency=options["concurrency"],
        poll_interval=options["poll_interval"],
        backoff_interval=max(BACKOFF_INTERVAL, options["poll_interval"]),
        burst=options["burst"],
        max_jobs=options["max_jobs"],
        hooks=DjangoHooks(),
        replace=partial(replace_process, original_environment()),
        heartbeat_file=numbered("heartbeat_file"),
    )
    worker.skips_queues_without_tasks = options["queue"] is None
    worker.needs_listener_to_back_off = True
    return worker


def _queues(names: Sequence[str] | None) -> list[Queue]:
    if names is None:
        queues = [q for q in all_queues() if q.config.celery_queue is None and not q.holds_for]
    else:
        queues = select_queues(names)
    if not queues:
        raise CommandError(
            "Every configured queue has a CELERY_QUEUE or is used by make_fair(). Start a Celery "
            "worker. To run a queue with a CELERY_QUEUE here instead, choose it with --queue."
        )
    for queue in queues:
        if queue.holds_for:
            raise CommandError(
                f"vtrr_worker cannot run queue {queue.name!r}, because make_fair() stores Celery "
                f"tasks in it. Start a Celery worker with -Q {queue.holds_for}."
            )
    return queues


def _log_registered_tasks(queues: Sequence[Queue], *, are_named: bool) -> None:
    for queue in queues:
        names = sorted(queue.runnables)
        if names:
            logger.info("Registered tasks for queue %s: %s.", queue.name, ", ".join(names))
        elif not queue.has_tasks:
            logger.warning(_NO_TASKS, queue.name, _POSTPONES if are_named else _MAINTAINS)
        if queue.schedules:
            logger.info("Schedules for queue %s: %s.", queue.name, ", ".join(queue.schedules))
    for queue in known_queues():
        if queue.runnables:
            try:
                get_config(queue.name)
            except UnknownQueueError as error:
                logger.warning(
                    "Tasks registered on queue %s cannot be enqueued. %s", queue.name, error
                )
