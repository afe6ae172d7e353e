"""Find orphaned jobs, whose queue was renamed, removed or moved to another store.

Unavailable stores are skipped, because every caller reports outages separately.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Final

from django.utils.translation import gettext, ngettext

from vtrr_django.conf import get_settings
from vtrr_django.db.store import Store
from vtrr_django.domain.job import OrphanedJobs
from vtrr_django.engines.base import Engine
from vtrr_django.engines.sql import orphans as rows
from vtrr_django.exceptions import OUTAGE_ERRORS, ConfigurationError
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues

MAX_WARNINGS: Final = 10


def find(queues: Iterable[Queue]) -> list[OrphanedJobs]:
    """Return the orphaned jobs in the databases and stores that these queues use."""
    queues = list(queues)
    return [*in_databases(queue.config.database for queue in queues), *in_stores(queues)]


def in_databases(aliases: Iterable[str]) -> list[OrphanedJobs]:
    """Return the orphaned jobs in databases, with one query each."""
    found: list[OrphanedJobs] = []
    for alias in dict.fromkeys(aliases):
        try:
            found += rows.find_orphans(
                Store(alias), [q.name for q in all_queues() if _uses_database(q, alias)]
            )
        except OUTAGE_ERRORS:
            continue
    return found


def _uses_database(queue: Queue, alias: str) -> bool:
    try:
        return queue.engine.transaction_alias == alias
    except ConfigurationError:
        return queue.config.database == alias


def in_stores(queues: Iterable[Queue]) -> list[OrphanedJobs]:
    """Return the orphaned jobs in these queues' non-SQL stores, such as Redis."""
    places = {place for place, _ in _engines(queues)}
    groups: dict[Hashable, list[Engine]] = {}
    for place, engine in _engines(all_queues()):
        if place in places:
            groups.setdefault(place, []).append(engine)
    found: list[OrphanedJobs] = []
    for engines in groups.values():
        try:
            found += type(engines[0]).strays(engines)
        except OUTAGE_ERRORS:
            continue
    return found


def _engines(queues: Iterable[Queue]) -> Iterable[tuple[Hashable, Engine]]:
    for queue in queues:
        try:
            engine = queue.engine
        except ConfigurationError:
            continue
        if engine.transaction_alias is None:
            yield (type(engine), engine.config.place), engine


def warnings(orphans: list[OrphanedJobs]) -> list[str]:
    """Return a warning for each queue with orphaned jobs."""
    sentences = [_warning(orphaned) for orphaned in orphans[:MAX_WARNINGS]]
    more = len(orphans) - MAX_WARNINGS
    if more > 0:
        text = ngettext(
            "%(count)d more queue has orphaned jobs.",
            "%(count)d more queues have orphaned jobs.",
            more,
        )
        sentences.append(text % {"count": more})
    return sentences


def _warning(orphaned: OrphanedJobs) -> str:
    counts = (
        (orphaned.ready, gettext("%(count)s ready")),
        (orphaned.scheduled, gettext("%(count)s scheduled")),
        (orphaned.leased, gettext("%(count)s running")),
    )
    jobs = ", ".join(text % {"count": f"{count:,}"} for count, text in counts if count)
    if orphaned.queue in get_settings().queues:
        message = gettext(
            "Queue %(queue)s has orphaned jobs in %(place)s: %(jobs)s. No worker will run them "
            "because the queue now stores its jobs elsewhere. Restore the previous settings of "
            "VTRR['QUEUES']['%(queue)s'] until they have run."
        )
    else:
        message = gettext(
            "Queue %(queue)s has orphaned jobs in %(place)s: %(jobs)s. No worker will run them "
            "because the queue is not configured. Add '%(queue)s' back to VTRR['QUEUES'], then "
            'let workers run them or delete them with "manage.py vtrr_purge --queue %(queue)s".'
        )
    return message % {"queue": orphaned.queue, "place": orphaned.place, "jobs": jobs}
