"""Upload files as two tenants and report how long each one waited.

The demo starts a web server and a worker on a temporary SQLite database. Set VTRR_ENGINE=redis
to use a temporary Redis server and Celery. It fails if the fairness bound is exceeded.
"""

from __future__ import annotations

import argparse
import contextlib
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.management import CommandError

from example_project import environment
from example_project.demo import fairness_report, site
from example_project.demo.accounts import BIG_TENANT, OPERATOR, SMALL_TENANT
from example_project.demo.browser import Browser
from example_project.demo.processes import DemoFailed, Processes, signals_as_interrupts, time_limit
from example_project.demo.sample_files import sample_files
from vtrr_django import get_queue

FILES_PER_POST = 80


def main(argv: Sequence[str] | None = None) -> int:
    options = _parse(argv)
    with (
        signals_as_interrupts(),
        _data_dir(keep=options.keep) as data_dir,
        Processes(log_dir=data_dir) as processes,
    ):
        try:
            with time_limit(options.deadline):
                _run(options, data_dir, processes)
        except KeyboardInterrupt:
            print("Stopped.", file=sys.stderr)
            return 130
        except Exception as error:
            processes.stop()
            print(f"\nThe demo failed: {error}\n{processes.tails()}", file=sys.stderr)
            if not isinstance(error, CommandError | DemoFailed | OSError):
                raise
            return 1
    return 0


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m example_project.demo", description=__doc__)
    parser.add_argument("--big", type=int, default=320, help="Files the big tenant uploads.")
    parser.add_argument("--small", type=int, default=3, help="Files the small tenant uploads.")
    parser.add_argument("--workers", type=int, default=2, help="Jobs to run at the same time.")
    parser.add_argument(
        "--deadline",
        type=float,
        default=0,
        help="Time limit in seconds. By default, the demo runs for as long as it makes progress.",
    )
    parser.add_argument("--keep", action="store_true", help="Keep the database and files.")
    return parser.parse_args(argv)


@contextlib.contextmanager
def _data_dir(*, keep: bool) -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(prefix="vtrr-demo-"))
    try:
        yield path
    finally:
        if keep:
            print(f"\nThe database and files are in {path}")
        else:
            shutil.rmtree(path, ignore_errors=True)


def _run(options: argparse.Namespace, data_dir: Path, processes: Processes) -> None:
    _say("Creating a fresh SQLite database and two tenants")
    site.prepare(processes, data_dir)
    _say(f"Generating {options.big + options.small} image and text files")
    big_files, small_files = sample_files("big", options.big), sample_files("small", options.small)

    runner = "a Celery worker" if environment.engine() == "redis" else "vtrr_worker"
    _say(f"Starting a web server and {runner} with {options.workers} processes")
    address = site.start(processes, data_dir, options.workers)
    big, small, operator = (Browser(address, user) for user in (BIG_TENANT, SMALL_TENANT, OPERATOR))
    # Warm up, so that the measured waits don't include the worker's start.
    operator.upload(sample_files("warm-up", 2 * options.workers))
    _wait_until_done(operator, processes)

    for first in range(0, options.big, FILES_PER_POST):
        big.upload(big_files[first : first + FILES_PER_POST])
    small.upload(small_files)
    big_waiting = big.counts()["waiting"]
    _say(
        f"bigcorp uploaded {options.big} files, then solo uploaded {options.small} "
        f"while {big_waiting} were still waiting"
    )
    _say("Waiting for the jobs")
    for browser in (big, small):
        _wait_until_done(browser, processes)
    _wait_for_history(options.big + options.small, processes)
    processes.check()
    processes.stop()
    _report(options, big_waiting)


def _wait_until_done(browser: Browser, processes: Processes) -> None:
    def unfinished() -> int:
        counts = browser.counts()
        return counts["waiting"] + counts["processing"]

    processes.wait_for("the jobs", unfinished)
    if (counts := browser.counts())["failed"]:
        raise DemoFailed(f"Not all files were processed: {counts}")


def _wait_for_history(expected: int, processes: Processes) -> None:
    """Wait until every job is in the history. Redis moves them there after a delay."""

    def missing() -> int:
        get_queue("uploads").archive()
        return expected - len(_runs())

    processes.wait_for("the history", missing)
    if (found := len(_runs())) != expected:
        raise DemoFailed(f"The history has {found} finished jobs instead of {expected}.")


def _report(options: argparse.Namespace, big_waiting: int) -> None:
    runs = _runs()
    lines = fairness_report.compare(runs, options.workers)
    unicode = fairness_report.can_show_bars(sys.stdout.encoding)
    print("\nSeconds from a file's arrival to the start of its job:\n")
    print(fairness_report.table(lines))
    print(f"\n{fairness_report.picture(lines, unicode=unicode)}\n")
    print(
        "First-in first-out is computed from the same arrivals, the same measured run times\n"
        f"and the same number of workers ({options.workers})."
    )
    if not big_waiting:
        print("There was no backlog to compare. Try: make demo ARGS='--big 1000'")
    check_fairness(options, runs)


def check_fairness(options: argparse.Namespace, runs: Sequence[fairness_report.Run]) -> None:
    """Raise :class:`DemoFailed` if the small tenant waited for more work than it may."""
    overtaken = fairness_report.overtaken(runs, SMALL_TENANT.username)
    most = fairness_report.most_overtaken(runs, SMALL_TENANT.username, options.workers)
    result = (
        f"Worker time that the big tenant got while the small one waited: {overtaken:.2f} s. "
        f"The fairness bound is {most:.2f} s."
    )
    if overtaken > most:
        raise DemoFailed(result)
    print(result)


def _runs() -> list[fairness_report.Run]:
    """Return the finished jobs of the two tenants' files, in the order of their arrival."""
    names = {
        str(user.pk): user.get_username()
        for user in get_user_model().objects.filter(
            username__in=[BIG_TENANT.username, SMALL_TENANT.username]
        )
    }
    # A model can't be imported until site.prepare() has set up Django.
    completed_job: Any = apps.get_model("vtrr_django", "CompletedJob")
    jobs = completed_job.objects.filter(
        queue="uploads", partition_key__in=list(names), task_name__endswith=".process_upload"
    )
    return [
        fairness_report.Run(
            tenant=names[job.partition_key],
            arrival=job.created_at.timestamp(),
            start=job.claimed_at.timestamp(),
            end=job.completed_at.timestamp(),
        )
        for job in jobs.order_by("created_at", "id")
    ]


def _say(text: str) -> None:
    print(f"{text} ...", flush=True)


if __name__ == "__main__":
    sys.exit(main())
