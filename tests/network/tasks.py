"""Only workers import this, so that other tests don't find these tasks on the default queue."""

import os
from pathlib import Path

from django.db import OperationalError, connections

from tests.races.waiting import until
from vtrr_django import get_queue
from vtrr_django.db import deadlines

deadlines.TICK = float(os.environ["VTRR_TEST_TICK"])
queue = get_queue("default")


def run(self, *steps):
    """Run SQL statements, and wait for files. A list of steps runs in a loop over a cursor."""
    for step in steps:
        if isinstance(step, list):
            with connections[queue.config.database].cursor() as cursor:
                cursor.execute("SELECT 1")
                for _ in cursor:
                    run(self, *step)
        elif step.startswith("/"):
            Path(f"{step}.waiting").touch()
            until(Path(step).exists, step)
        else:
            with connections[queue.config.database].cursor() as cursor:
                cursor.execute(step)


for name in ("plain", "atomic"):
    queue.task(
        run,
        name=name,
        atomic=name == "atomic",
        autoretry_for=[OperationalError],
        default_retry_delay=0.1,
    )
