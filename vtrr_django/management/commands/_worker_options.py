"""The options of ``vtrr_worker``."""

from __future__ import annotations

import math
import os
import re
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.conf.numbers import parse_number
from vtrr_django.management.commands._options import add_queues_argument, seconds_argument

_UNITS = {"k": 1 << 10, "m": 1 << 20, "g": 1 << 30}


def add_worker_arguments(parser: CommandParser) -> None:
    """Add the command's options."""
    add_queues_argument(parser, "all configured queues that Celery doesn't run")
    parser.add_argument(
        "--concurrency",
        type=int,
        default=1,
        metavar="N",
        help=(
            "The number of jobs that a process runs at once, in threads. Use it for thread-safe "
            "jobs that mostly wait. Default: 1."
        ),
    )
    parser.add_argument(
        "--processes",
        type=int,
        default=1,
        metavar="N",
        help=(
            "The number of worker processes, like Celery's --concurrency. A process that exits "
            "is replaced. Default: 1."
        ),
    )
    parser.add_argument(
        "--single-process",
        action="store_true",
        help=(
            "Run jobs in this process, without a parent, so a crash ends the worker. This is the "
            "default under a debugger."
        ),
    )
    parser.add_argument(
        "--start-method",
        choices=["spawn", "fork"],
        help=(
            "How worker processes start. spawn repeats the command line. fork loads the project "
            "only once, but loses its threads. Default: spawn, if the program can be repeated."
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
        "--max-memory",
        metavar="SIZE",
        help=(
            "Replace a process that uses more than this after a job. Its running jobs finish "
            "beside the new process. For example, 512M or 2G. A plain number is in megabytes. "
            "Default: no limit."
        ),
    )
    parser.add_argument(
        "--shutdown-timeout",
        type=seconds_argument,
        metavar="SECONDS",
        help=(
            "After SIGTERM or Ctrl-C, wait this long for running jobs, then return them to "
            "the queue and exit with status 0. For example, 25, 30s or 5m. Default: no limit."
        ),
    )
    parser.add_argument(
        "--reload",
        action="store_true",
        help=(
            "Restart when the code changes, and return running jobs to the queue. For "
            "development. Cannot be combined with --burst, --max-jobs, --max-memory or "
            "--processes."
        ),
    )
    parser.add_argument(
        "--poll-interval",
        type=seconds_argument,
        default=0.5,
        metavar="SECONDS",
        help=(
            "Seconds between polls. Where a new job also wakes the worker, as on PostgreSQL, Redis "
            "and SQLite, shorter intervals increase to 2 seconds while the queue stays empty. "
            "Accepts a unit, as in 200ms or 5s. Default: 0.5."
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


def check_options(options: dict[str, Any]) -> None:
    """Raise CommandError if the options for processes are invalid or conflict."""
    if options["reload"] and (options["burst"] or options["max_jobs"] is not None):
        raise CommandError("--reload cannot be combined with --burst or --max-jobs.")
    if options["processes"] < 1:
        raise CommandError(f"--processes must be at least 1, not {options['processes']}.")
    if not 0 <= (timeout := options["shutdown_timeout"] or 0) < math.inf:
        raise CommandError(f"--shutdown-timeout must be 0 or more seconds, not {timeout:g}.")
    if timeout and options["reload"]:
        raise CommandError("--reload cannot be combined with --shutdown-timeout.")
    for flag, used in [
        ("--processes", options["processes"] > 1),
        ("--max-memory", options["max_memory"] is not None),
        ("--start-method", options["start_method"] is not None),
    ]:
        if used and options["single_process"]:
            raise CommandError(f"--single-process cannot be combined with {flag}.")
        if used and options["reload"]:
            raise CommandError(f"--reload cannot be combined with {flag}.")
        if used and not hasattr(os, "fork"):
            raise CommandError(f"{flag} is not supported on Windows.")


def parse_max_memory(text: str) -> int:
    """Convert a size such as "512", "512Mi" or "1.5 GB" to bytes."""
    found = re.fullmatch(r"([\d., ]+?) *(?:([kmg])i?b?)?", text.strip().lower())
    try:
        size = parse_number(found[1], float) * _UNITS[found[2] or "m"] if found else 0
    except ValueError as error:
        raise CommandError(f"--max-memory: {error}") from error
    if size < _UNITS["m"]:
        raise CommandError(f"--max-memory must be a size such as 512M or 2G, not {text!r}.")
    return int(size)


def max_memory_warning(text: str) -> str | None:
    """Return a warning if a size without a unit is about a terabyte or more."""
    megabytes = parse_max_memory(text) // _UNITS["m"]
    if megabytes < 1_000_000 or not text.strip()[-1].isdigit():
        return None
    return (
        f"--max-memory {text} is read as megabytes, so it will probably never be reached. "
        f"If you meant bytes, write {round(megabytes / _UNITS['m'])}M."
    )
