"""Kill workers and stores under load, then check that no accepted job was lost."""

import argparse
import itertools
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path

# Importing the harness loads the test settings, which must not connect to the shared test servers.
os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
os.environ["VTRR_TEST_DATABASES"] = '{"default": ":memory:"}'

import tests.races.child  # noqa: F401 - It calls django.setup().
from tests.chaos.celery_run import CeleryRun
from tests.chaos.conftest import choose_seed
from tests.chaos.guide_run import GuideRun
from tests.chaos.locks_run import LocksRun
from tests.chaos.network_run import NetworkRun
from tests.chaos.pooler_run import PoolerRun
from tests.chaos.resume_run import ResumeRun
from tests.chaos.run import Run
from tests.chaos.scenarios import SCENARIOS
from tests.chaos.tables import print_table

PROBLEMS_SHOWN = 10
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def count(text):
    if int(text) < 0:
        raise ValueError(text)
    return int(text)


def parse_arguments():
    names = ", ".join(SCENARIOS)
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=__doc__)
    parser.add_argument("scenarios", nargs="*", default=[*SCENARIOS], help=f"default: {names}")
    parser.add_argument("--jobs", type=count, help="minimum jobs to accept")
    parser.add_argument("--kills", type=count, help="workers to kill in each scenario")
    parser.add_argument("--faults", type=count, help="store or broker faults in each scenario")
    parser.add_argument("--outage", type=count, help="seconds without the database, for guide")
    parser.add_argument("--lease", type=count, help="LEASE_SECONDS, for guide")
    arguments = parser.parse_args()
    for name in arguments.scenarios:
        if name not in SCENARIOS:
            parser.error(f"Unknown scenario {name!r}. Choose from: {names}.")
        if missing := SCENARIOS[name].missing_programs():
            parser.error(f"Install {' and '.join(missing)}, or choose scenarios other than {name}.")
    return arguments


def run_scenario(name, arguments, seed):
    """Return the scenario's table row, or None if it didn't finish, and whether it passed."""
    scenario, started = SCENARIOS[name], time.monotonic()
    if arguments.outage is not None:
        scenario = replace(scenario, outage_seconds=arguments.outage)
    if arguments.lease is not None:
        scenario = replace(scenario, lease_seconds=arguments.lease)
    folder = Path(tempfile.mkdtemp(prefix=f"vtrr-chaos-{name}-"))
    run_class = CeleryRun if scenario.celery else NetworkRun if scenario.network else Run
    run_class = ResumeRun if scenario.resumes else run_class
    run_class = LocksRun if scenario.locks else run_class
    run_class = PoolerRun if scenario.pooled else run_class
    run_class = GuideRun if scenario.guide else run_class
    try:
        row, problems = run_class(scenario, folder, f"{seed}-{name}").execute(
            jobs=scenario.jobs if arguments.jobs is None else arguments.jobs,
            kills=scenario.kills if arguments.kills is None else arguments.kills,
            faults=scenario.faults if arguments.faults is None else arguments.faults,
        )
    except Exception:
        row, problems = None, [traceback.format_exc()]
    except KeyboardInterrupt:
        row, problems = None, ["The scenario was interrupted."]
    print(f"{name}: {'FAILED' if problems else 'passed'} in {time.monotonic() - started:.0f} s")
    if problems:
        print(*problems[:PROBLEMS_SHOWN], sep="\n")
        print(f"Problems found: {len(problems)}. The journal and the log are in {folder}.")
    else:
        shutil.rmtree(folder)
    return row, not problems


def run_together(names, arguments, seed):
    """Run scenarios at the same time, each in its own process."""
    print(f"Running {' and '.join(names)} ...", flush=True)
    context = multiprocessing.get_context("fork")
    with ProcessPoolExecutor(len(names), context) as pool:
        try:
            return [*pool.map(partial(run_scenario, arguments=arguments, seed=seed), names)]
        except KeyboardInterrupt:
            for process in multiprocessing.active_children():
                process.terminate()
            sys.exit("Interrupted.")


def interrupt_once(*_):
    """Ignore further signals, which would interrupt the cleanup and leave servers running."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def main():
    arguments = parse_arguments()
    for number in STOP_SIGNALS:
        signal.signal(number, interrupt_once)
    seed = choose_seed()
    # The Sentinel scenarios mostly wait for Sentinel's timers, so they can share the machine.
    groups = itertools.groupby(
        arguments.scenarios, lambda name: name.startswith("sentinel") or name
    )
    results = [result for _, names in groups for result in run_together([*names], arguments, seed)]
    for _, rows in itertools.groupby((row for row, _ in results if row), list):
        print_table([*rows])  # Each kind of scenario has its own columns.
    return 0 if all(passed for _, passed in results) else 1


if __name__ == "__main__":
    sys.exit(main())
