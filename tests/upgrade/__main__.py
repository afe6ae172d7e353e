"""Upgrade a busy site from the previous release, roll it back, and count lost and repeated work."""

import argparse
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

from tests.chaos.databases import PostgreSQL
from tests.chaos.tables import print_table
from tests.launcher import ROOT
from tests.own_redis import OwnRedis
from tests.upgrade.audit import audit
from tests.upgrade.rollout import Rollout, jobs_run_by
from tests.upgrade.site import Site

PREVIOUS_RELEASE = "6d8fc9e6"
STORES = ("postgres", "redis")
COSTS = ("weight", "runtime")


def install(revision, target):
    lookup = ["git", "rev-parse", "--verify", "--quiet", f"{revision}^{{commit}}"]
    found = subprocess.run(lookup, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if found.returncode:
        sys.exit(f"This clone has no commit {revision}. If it is shallow: git fetch --unshallow")
    url = f"git+{ROOT.as_uri()}@{found.stdout.strip()}"
    pip = [sys.executable, "-m", "pip", "install", "-qq", "--no-deps", f"--target={target}"]
    subprocess.run([*pip, url], check=True)


def run(store, cost, old_package):
    """Return a row for the table, and whether the run passed."""
    print(f"Upgrading {store} with COST={cost} ...", flush=True)
    folder = Path(tempfile.mkdtemp(prefix="vtrr-upgrade-"))
    problems = []
    with ExitStack() as stack:
        database = stack.enter_context(PostgreSQL()).settings()
        queue = {"COST": cost}
        if store == "redis":
            server = stack.enter_context(closing(OwnRedis({"appendonly": "yes"})))
            queue |= {"ENGINE": "redis", "URL": server.url()}
        site = stack.enter_context(Site(folder, old_package, database, queue))
        try:
            Rollout(site).run()
        except AssertionError as error:
            problems.append(f"The run ended early, so its unfinished jobs count as lost. {error}")

    faults = audit(site.journal)
    problems += [f"{kind}: {'; '.join(found[:5])}" for kind, found in faults.items() if found]
    problems += [f"There is an error in {name}." for name in site.logs_with_errors()]
    row = {
        "Store": store,
        "Cost": cost,
        "Jobs, old / new": " / ".join(str(jobs_run_by(site.journal, by)) for by in ("old", "new")),
        "Steps": str(site.journal.first_words("ran").count("step")),
        **{kind: str(len(found)) for kind, found in faults.items()},
    }
    if problems:
        print(*problems, f"The journal and the logs are in {folder}", sep="\n", flush=True)
    else:
        shutil.rmtree(folder)
    return row, not problems


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.upgrade", description=__doc__)
    parser.add_argument("--release", default=PREVIOUS_RELEASE, help="The old commit or tag.")
    parser.add_argument("--store", choices=STORES, action="append", help="Default: both.")
    parser.add_argument("--cost", choices=COSTS, action="append", help="Default: both.")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the servers and workers too.
    with tempfile.TemporaryDirectory(prefix="vtrr-old-") as old_package:
        install(options.release, old_package)
        results = [
            run(store, cost, Path(old_package))
            for store in options.store or STORES
            for cost in options.cost or COSTS
        ]
    print_table([row for row, _ in results])
    return 0 if all(passed for _, passed in results) else 1


if __name__ == "__main__":
    sys.exit(main())
