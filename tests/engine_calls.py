"""Short ways to call an engine, or the source of a queue."""

from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.engines.base import add_up_pruned


def finish_and_lease(source, outcomes, n, *, worker_id, lease_seconds=None):
    """Call exchange(). Return whether each outcome was saved, and the leased jobs."""
    seconds = source.config.lease_seconds if lease_seconds is None else lease_seconds
    reply = source.exchange(LeaseRequest(outcomes, n, worker_id, seconds))
    return reply.accepted, reply.jobs


def lease_from(engine, n, **options):
    return finish_and_lease(engine, [], n, **options)[1]


def prune_engine(engine, chunk=1000):
    return add_up_pruned(engine.prune_in_chunks(chunk))


def failed_ids(engine):
    """Return the ids of all failed jobs, oldest first."""
    from vtrr_django.models import FailedJob

    engine.archive()
    jobs = FailedJob.objects.using(engine.config.database).filter(queue=engine.name)
    return list(jobs.order_by("failed_at", "seq").values_list("id", flat=True))
