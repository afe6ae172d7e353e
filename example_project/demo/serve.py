"""Run the example site until you press Ctrl-C.

Data is kept in .example-data/, or in the folder that VTRR_EXAMPLE_DATA names.
Set VTRR_ENGINE=redis to use Redis and Celery.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from django.core.management import CommandError

from example_project import environment
from example_project.demo import site
from example_project.demo.accounts import ACCOUNTS
from example_project.demo.processes import DemoFailed, Processes, signals_as_interrupts


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m example_project.serve", description=__doc__)
    parser.add_argument("--port", type=int, default=8000, help="Preferred port. Default: 8000.")
    parser.add_argument(
        "--workers", type=int, default=2, help="Jobs to run at the same time. Default: 2."
    )
    options = parser.parse_args(argv)
    data_dir = environment.data_dir()
    try:
        with signals_as_interrupts(), Processes() as processes:
            site.prepare(processes, data_dir, os.environ.get(environment.REDIS_VARIABLE))
            address = site.start(processes, data_dir, options.workers, options.port)
            _welcome(address, data_dir, processes)
            while True:
                processes.check()
                time.sleep(0.5)
    except (CommandError, DemoFailed) as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("Stopped.", flush=True)
        return 0


def _welcome(address: str, data_dir: Path, processes: Processes) -> None:
    print(f"\nThe example runs at {address} (data in {data_dir}).")
    print(f"Started: {', '.join(processes.running)}.\n")
    for account in ACCOUNTS:
        role = f"admin: {address}admin/" if account.is_staff else "tenant"
        print(f"  sign in as  {account.username:10} password  {account.password:15} {role}")
    print("\nPress Ctrl-C to stop.", flush=True)
