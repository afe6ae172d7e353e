"""How a queue stands, in words: its state, why its jobs wait, and what to do about it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext, gettext_lazy, ngettext

from vtrr_django.admin.markup import duration, number
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.domain.job import Due, PartitionStats, QueueStats
from vtrr_django.queues.overview import Kept
from vtrr_django.queues.queue import Queue
from vtrr_django.stats.reader import ALIVE

_HELD: Final = gettext_lazy(
    "Every tenant with ready jobs is paused or at its concurrency limit. Resume a "
    "tenant, raise its limit, or wait for its running jobs to finish."
)

_CLUELESS: Final = gettext_lazy(
    "Workers are postponing jobs whose task is not registered. The worker log names "
    "the task. Check that workers import its module and run the latest code."
)

_NAMED: Final = 3


@dataclass(frozen=True, kw_only=True, slots=True)
class State:
    """A word for how a queue stands, and the class that says how loud it is."""

    label: str
    css: str = ""


def state_of(queue: Queue, stats: QueueStats | None, kept: Kept | None, due: Due) -> State:
    """Return how a queue stands; the arguments are those of :func:`notes`."""
    if stats is None:
        return State(label=gettext("Unavailable"), css="vtrr-is-bad")
    if stats.paused:
        return State(label=gettext("Paused"), css="vtrr-is-paused")
    if kept is not None and not kept.alive and _needs_worker(queue, stats, due):
        return State(label=gettext("No workers"), css="vtrr-is-bad")
    if due.held:
        return State(label=gettext("Blocked"), css="vtrr-is-paused")
    return State(label=gettext("Active"))


def notes(queue: Queue, stats: QueueStats | None, kept: Kept, due: Due) -> list[str]:
    """Return why jobs wait, and what to do about it, where a page can tell.

    Args:
        queue: which.
        stats: its live jobs; None: nobody knows.
        kept: of it, when workers were seen.
        due: what is known of the jobs that wait.
    """
    if stats is None:
        return []
    if stats.paused:
        return [gettext("This queue is paused. Running jobs will finish. No new jobs will start.")]
    told = [] if not due.held else [str(_HELD)]
    if is_clueless(kept):
        told.append(str(_CLUELESS))
    return told + ([] if kept.alive else _unattended(queue, stats, kept, due))


def paused_keys(partitions: Sequence[PartitionStats]) -> list[str]:
    """Return the keys of the tenants that :func:`paused_partitions` names."""
    return [one.partition_key for one in partitions if one.paused and one.ready][:_NAMED]


def paused_partitions(partitions: Sequence[PartitionStats], names: TenantNames) -> list[SafeString]:
    """Return what is said of those that are paused and have ready jobs, the longest line first."""
    paused = [one for one in partitions if one.paused and one.ready]
    if not paused:
        return []
    ready = sum(one.ready for one in paused)
    tenants = format_html_join(", ", "{}", ((names.html(key),) for key in paused_keys(paused)))
    if (more := len(paused) - _NAMED) > 0:
        text = ngettext("{tenants} and {count} more", "{tenants} and {count} more", more)
        tenants = format_html(text, tenants=tenants, count=number(more))
    who = ngettext("Paused tenant: {tenants}.", "Paused tenants: {tenants}.", len(paused))
    jobs = ngettext(
        "%(count)s ready job is on hold.", "%(count)s ready jobs are on hold.", ready
    ) % {"count": number(ready)}
    return [format_html("{} {}", format_html(who, tenants=tenants), jobs)]


def is_clueless(kept: Kept) -> bool:
    """Return whether workers were just given jobs whose task they do not have."""
    return kept.unknown_at is not None and kept.now - kept.unknown_at <= ALIVE


def _needing(queue: Queue, stats: QueueStats, due: Due) -> dict[str, int]:
    """Return how many jobs there are in each state that wait for a worker, or will."""
    ready = 0 if due.held or _has_time(queue, stats) else stats.ready
    counts = {"ready": ready, "scheduled": stats.scheduled, "leased": stats.leased}
    return {state: n for state, n in counts.items() if n}


def _needs_worker(queue: Queue, stats: QueueStats, due: Due) -> bool:
    needing = _needing(queue, stats, due)
    return bool(needing) and (needing.keys() != {"scheduled"} or due.overdue)


def _unattended(queue: Queue, stats: QueueStats, kept: Kept, due: Due) -> list[str]:
    """Return what is said of jobs that wait where no worker is; a health check must agree."""
    jobs = sum(_needing(queue, stats, due).values())
    if not jobs:
        return []
    if _needs_worker(queue, stats, due):
        need = ngettext("%(count)s job needs a worker.", "%(count)s jobs need a worker.", jobs) % {
            "count": number(jobs)
        }
    else:
        need = ngettext(
            "%(count)s scheduled job will need a worker.",
            "%(count)s scheduled jobs will need a worker.",
            jobs,
        ) % {"count": number(jobs)}
    if kept.seen_at is None:
        seen = gettext("No worker was seen in the last day.")
    else:
        ago = duration((kept.now - kept.seen_at).total_seconds())
        seen = gettext("A worker was last seen %(duration)s ago.") % {"duration": ago}
    if queue.config.celery_queue is None:
        fix = gettext("Start one with “manage.py vtrr_worker --queue %(queue)s”.") % {
            "queue": queue.name
        }
    else:
        fix = gettext("Start a Celery worker that consumes the “%(queue)s” queue.") % {
            "queue": queue.config.celery_queue
        }
    told = [f"{need} {seen} {fix}"]
    if stats.leased:
        told.append(
            gettext(
                "If a worker has died, another worker or Celery beat reclaims its jobs once their"
                " leases expire. You can also click “Reclaim expired leases”."
            )
        )
    return told


def _has_time(queue: Queue, stats: QueueStats) -> bool:
    """Return whether settings let jobs wait for this long, as for the next ``--burst``."""
    patience = queue.config.health_max_wait
    return patience is not None and stats.oldest_wait_seconds <= patience
