"""Find orphaned jobs and settings, whose queue was renamed, removed or moved to another store.

Unavailable stores are skipped, because every caller reports outages separately.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from typing import Final

from django.db import DEFAULT_DB_ALIAS
from django.utils.translation import gettext, ngettext

from vtrr_django.conf import get_settings
from vtrr_django.db.store import Store
from vtrr_django.domain.formats import format_count, format_time
from vtrr_django.domain.job import OrphanedJobs
from vtrr_django.domain.job.stores import DATABASE_STORE, Inventory
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared import orphans as rows
from vtrr_django.engines.shared import records
from vtrr_django.exceptions import OUTAGE_ERRORS, ConfigurationError
from vtrr_django.queues import left_behind
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.left_behind import LeftBehind
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues

MAX_WARNINGS: Final = 10
MAX_TENANTS: Final = 20

Orphans = OrphanedJobs | LeftBehind


def find(queues: Iterable[Queue]) -> list[Orphans]:
    """Return what is orphaned in the databases and stores that these queues use."""
    queues = [queue for queue in queues if queue.is_in_settings]
    aliases = [queue.config.database for queue in queues]
    return [*in_databases(aliases, queues), *in_stores(queues)]


def in_databases(aliases: Iterable[str], queues: Sequence[Queue] = ()) -> list[Orphans]:
    """Return the orphaned jobs in databases, and all that ``queues`` have left in other stores."""
    found: list[Orphans] = []
    for alias in dict.fromkeys(aliases):
        declared = [queue.name for queue in all_queues() if _uses_database(queue, alias)]
        try:
            jobs = rows.find_orphans(Store(alias), declared)
        except OUTAGE_ERRORS:
            continue
        try:
            left = left_behind.find([e for e in _engines(queues) if e.config.database == alias])
        except (*OUTAGE_ERRORS, ConfigurationError):
            left = []
        named = {one.queue for one in left if one.store == DATABASE_STORE}
        found += [*left, *(one for one in jobs if one.queue not in named), *_unsent(alias)]
    return found


def _unsent(alias: str) -> list[OrphanedJobs]:
    """Return the unsent jobs of queues that were removed, or no longer use those records."""
    configs = {queue.name: queue.config for queue in all_queues()}
    declared = [
        name for name, one in configs.items() if one.database == alias or one.reliable_enqueue
    ]
    try:
        return records.find_orphans(Store(alias), declared) if alias == DEFAULT_DB_ALIAS else []
    except OUTAGE_ERRORS:  # A system check also runs before migrate has created the table.
        return []


def _uses_database(queue: Queue, alias: str) -> bool:
    try:
        return queue.engine.transaction_alias == alias
    except ConfigurationError:
        return queue.config.database == alias


def in_stores(queues: Iterable[Queue]) -> list[OrphanedJobs]:
    """Return the orphaned jobs in these queues' non-SQL stores, such as Redis."""
    places = {place for place, _ in _places(queues)}
    groups: dict[Hashable, list[Engine]] = {}
    for place, engine in _places(all_queues()):
        if place in places:
            groups.setdefault(place, []).append(engine)
    found: list[OrphanedJobs] = []
    for engines in groups.values():
        try:
            found += type(engines[0]).strays(engines)
        except OUTAGE_ERRORS:
            continue
    in_code = {name for name, queue in declared_queues().items() if not queue.is_in_settings}
    return [one for one in found if one.queue not in in_code]


def _engines(queues: Iterable[Queue]) -> Iterable[Engine]:
    for queue in queues:
        try:
            yield queue.engine
        except ConfigurationError:
            continue


def _places(queues: Iterable[Queue]) -> Iterable[tuple[Hashable, Engine]]:
    for engine in _engines(queues):
        if engine.transaction_alias is None:
            yield (type(engine), engine.config.place), engine


def warnings(orphans: Sequence[Orphans]) -> list[str]:
    """Return a warning for each queue and store."""
    sentences = [
        _left_behind(one) if isinstance(one, LeftBehind) else _warning(one)
        for one in orphans[:MAX_WARNINGS]
    ]
    more = len(orphans) - MAX_WARNINGS
    if more > 0:
        text = ngettext(
            "%(count)d more queue has orphaned jobs.",
            "%(count)d more queues have orphaned jobs.",
            more,
        )
        sentences.append(text % {"count": more})
    return sentences


def _counts(orphaned: OrphanedJobs | Inventory) -> str:
    counts = (
        (orphaned.ready, gettext("%(count)s ready")),
        (orphaned.scheduled, gettext("%(count)s scheduled")),
        (orphaned.leased, gettext("%(count)s running")),
    )
    return ", ".join(text % {"count": format_count(count)} for count, text in counts if count)


def _warning(orphaned: OrphanedJobs) -> str:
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
    return message % {"queue": orphaned.queue, "place": orphaned.place, "jobs": _counts(orphaned)}


def describe(left: LeftBehind) -> str:
    """Name the jobs and settings that a queue has in another store."""
    inventory = left.inventory or Inventory()
    values = {"queue": left.queue, "jobs": _counts(inventory), "settings": _settings(inventory)}
    values["place"] = left_behind.place(left.store, left.database)
    sentences = []
    if left.seen_at is None:
        if inventory.jobs:
            sentences.append(gettext("Queue %(queue)s has orphaned jobs in %(place)s: %(jobs)s."))
    else:
        values["time"] = format_time(left.seen_at, "%Y-%m-%d %H:%M")
        sentences.append(gettext("Queue %(queue)s may have orphaned jobs in %(place)s."))
        if inventory.jobs:
            sentences.append(gettext("The last count there, at %(time)s, found %(jobs)s."))
        elif left.inventory:
            sentences.append(gettext("The last count there, at %(time)s, found none."))
    if values["settings"]:
        sentences.append(
            gettext("These settings of queue %(queue)s only apply in %(place)s: %(settings)s.")
        )
    return " ".join(sentences) % values


def _settings(inventory: Inventory) -> str:
    parts = [gettext("the queue is paused")] if inventory.paused else []
    tenants = sorted(inventory.tenants.items(), key=lambda one: ("paused" not in one[1], one[0]))
    for key, settings in tenants[:MAX_TENANTS]:
        named = [name if value is True else f"{name}={value}" for name, value in settings.items()]
        values = {"key": repr(key), "settings": ", ".join(sorted(named))}
        parts.append(gettext("tenant %(key)s (%(settings)s)") % values)
    if (more := len(tenants) - MAX_TENANTS) > 0:
        text = ngettext("%(count)d more tenant", "%(count)d more tenants", more)
        parts.append(text % {"count": more})
    return ", ".join(parts)


def _left_behind(left: LeftBehind) -> str:
    advice = gettext(
        "If that is the queue's old store, set any pauses and limits again, and keep a worker with "
        "the previous settings of VTRR['QUEUES']['%(queue)s'] until its jobs have run. Then run "
        '"manage.py vtrr_purge --queue %(queue)s --orphaned" with the new settings.'
    )
    if left.store != DATABASE_STORE:
        advice += " " + gettext(
            'If that Redis is gone, restore its jobs with "manage.py vtrr_reclaim --queue '
            '%(queue)s --orphaned" instead.'
        )
    return f"{describe(left)} {advice % {'queue': left.queue}}"
