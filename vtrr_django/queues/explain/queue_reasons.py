"""The reasons that apply to all jobs of a queue or tenant."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from functools import partial

from django.utils.translation import gettext, ngettext

from vtrr_django.domain.formats import format_count
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.job.explanation import Reason
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.limits.plans import read_plans
from vtrr_django.queues.limits.settings import read_each
from vtrr_django.queues.stats.unblocking import STARVING_SECONDS, startable_seconds


def pauses(snapshot: Snapshot, tenant: PartitionStats) -> Iterator[Reason]:
    """Yield the pauses of the queue and the tenant."""
    if snapshot.depth.paused:
        yield Reason(code="queue_paused", message=gettext("The queue is paused."))
    if tenant.paused:
        yield Reason(code="tenant_paused", message=gettext("This tenant's jobs are paused."))


def timed_limits(snapshot: Snapshot, tenant: PartitionStats) -> Iterator[Reason]:
    """Yield the throttles and rates that allow no job now."""
    if snapshot.depth.is_recovering:
        message = gettext("The queue starts no jobs for a while, because it is recovering.")
        hint = gettext("Redis has restarted or lost data, so workers must report their jobs.")
        until = snapshot.depth.throttled_until
        yield Reason(code="queue_recovering", message=message, until=until, hint=hint)
    elif until := snapshot.depth.throttled_until:
        message = gettext("The queue is throttled, so it starts no jobs for a while.")
        yield Reason(code="queue_throttled", message=message, until=until)
    if (rate := snapshot.queue.config.rate) and (until := _next_token(snapshot.depth)):
        yield Reason(
            code="queue_rate",
            message=gettext("The queue has reached its rate limit."),
            blocking=until > snapshot.now,
            until=until,
            hint=gettext("Its RATE is %(rate)s.") % {"rate": rate.rate},
        )
    if error := _plan_error(snapshot.queue, tenant):
        yield Reason(
            code="unreadable_limits",
            message=gettext("This tenant's limits cannot be read."),
            error=error,
            hint=gettext("Fix the function in PARTITION_RATE or PARTITION_LIMIT."),
        )
    elif until := tenant.throttled_until:
        message = gettext("This tenant is throttled, so none of its jobs start for a while.")
        yield Reason(code="tenant_throttled", message=message, until=until)
    if tenant.rate and (until := _next_token(tenant)):
        message = gettext("This tenant has reached its rate limit of %(rate)s.")
        yield Reason(
            code="tenant_rate",
            message=message % {"rate": tenant.rate},
            blocking=until > snapshot.now,
            until=until,
        )


def _next_token(stats: QueueStats | PartitionStats) -> datetime | None:
    """Return when a rate that is used up allows a job, unless a throttle lasts longer."""
    is_limited = stats.rate_limited and stats.available_at != stats.throttled_until
    return stats.available_at if is_limited else None


def _plan_error(queue: BaseQueue, tenant: PartitionStats) -> str:
    """Workers throttle a tenant whose limits cannot be read. Return that error, or ""."""
    if not (queue.config.has_plans and tenant.throttled_until):
        return ""
    _, errors = read_each(partial(read_plans, queue.config), [tenant.partition_key])
    return str(errors.get(tenant.partition_key, ""))


def slot_limits(snapshot: Snapshot, tenant: PartitionStats) -> Iterator[Reason]:
    """Yield the limits that keep a tenant from running more jobs at once."""
    config = snapshot.queue.config
    if config.limit is not None and snapshot.depth.leased >= config.limit:
        yield Reason(
            code="queue_limit",
            message=gettext("The queue has reached its limit of running jobs."),
            hint=gettext("Its LIMIT is %(limit)s.") % {"limit": format_count(config.limit)},
        )
    is_at_limit = tenant.limit is not None and tenant.leased >= tenant.limit
    if is_at_limit and tenant.limit != config.partition_cap:  # That cap comes from RESERVE.
        message = ngettext(
            "This tenant has reached its limit of %(limit)s running job.",
            "This tenant has reached its limit of %(limit)s running jobs.",
            tenant.limit or 0,
        )
        limit = format_count(tenant.limit or 0)
        yield Reason(code="concurrency_limit", message=message % {"limit": limit})
    elif is_at_limit or (
        config.reserve and tenant.leased and 0 < snapshot.free_slots <= config.reserve
    ):
        hint = gettext("Add workers and raise MAX_CONCURRENCY, or lower RESERVE.")
        if config.limit is not None and config.limit <= config.max_concurrency:
            hint = gettext("Raise LIMIT, or lower RESERVE.")
        yield Reason(
            code="reserve",
            message=gettext("This tenant has running jobs, and the last workers are reserved."),
            hint=hint,
        )


def workers(snapshot: Snapshot, tenant: PartitionStats, *, is_blocked: bool) -> Iterator[Reason]:
    """Yield why no worker takes a tenant's jobs."""
    # A Celery process is only seen after it has received a trigger.
    if not (is_blocked and snapshot.queue.config.celery_queue):
        yield from missing_worker(snapshot)
    is_late = not is_blocked and startable_seconds(snapshot.depth, tenant) >= STARVING_SECONDS
    if is_late and snapshot.is_stuck(tenant.partition_key):
        yield Reason(
            code="open_transaction",
            message=gettext("An open database transaction has locked this tenant."),
            hint=gettext("If this continues, end that transaction."),
        )


def missing_worker(snapshot: Snapshot) -> Iterator[Reason]:
    """Yield a reason if the queue has no worker."""
    if snapshot.has_workers:
        return
    hint = how_to_start_worker(snapshot.queue)
    if snapshot.queue.config.celery_queue:
        hint += " " + gettext(
            "If one is running, check whether other tasks occupy it, or whether it logs “Received "
            "unregistered task” and needs a restart with the latest code."
        )
    message = gettext("No worker has been seen for this queue in the last minute.")
    yield Reason(code="no_worker", message=message, hint=hint)


def how_to_start_worker(queue: BaseQueue) -> str:
    """Return a sentence that names the kind of worker that a queue needs."""
    if queue.holds_for:
        fix = gettext("Start a Celery worker with “-Q %(queue)s”. Its app must call make_fair().")
    elif queue.config.celery_queue is None:
        fix = gettext("Start one with “manage.py vtrr_worker --queue %(queue)s”.")
    else:
        fix = gettext("Start a Celery worker with “-Q %(queue)s”, or add it to a worker's -Q.")
    if not (queue.holds_for or queue.has_tasks):
        fix += " " + gettext(
            "If one is running, check that it imports the queue's tasks, and that they have not "
            "moved to another queue."
        )
    return fix % {"queue": queue.holds_for or queue.config.celery_queue or queue.name}


def busy(snapshot: Snapshot) -> Reason:
    """Return the reason for a job that has no other."""
    hint = gettext(
        "Running jobs in this queue: %(count)s. If the wait continues, look for long jobs here "
        "and in the workers' other queues. “manage.py vtrr_stats” counts the running jobs of each."
    )
    return Reason(
        code="next",
        message=gettext("This is the tenant's next job. It is waiting for a free worker."),
        blocking=False,
        hint=hint % {"count": format_count(snapshot.depth.leased)},
    )
