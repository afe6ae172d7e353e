"""Only workers import this, so that other tests don't find these tasks on the default queue."""

from pathlib import Path

from django.db import OperationalError, connections

from tests.races.waiting import until
from vtrr_django import get_queue

queue = get_queue("default")


def run(self, *steps):
    """Run SQL statements, and wait for files."""
    for step in steps:
        if step.startswith("/"):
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
