from datetime import UTC, datetime

from tests.contract.jobs import drain
from tests.races.waiting import until


def due_time(job_id):
    """Return the due time in the id of a schedule's job."""
    return datetime.fromtimestamp(int(job_id.replace("-", "")[:12], 16) / 1000, UTC)


def tick(queue):
    """Run the maintenance step, and wait for the runs that it starts."""
    queue.scheduler.tick()
    until(lambda: not queue.scheduler.is_busy, "the runs to end")


def fired(queue):
    """Run the step and the ready jobs. Return their tenants and due times."""
    tick(queue)
    jobs = drain(queue.engine, 100)
    return sorted((job.partition_key, f"{due_time(job.id):%d %H:%M}") for job in jobs)
