"""Jobs that a rename left behind: they wait where settings look for no queue of their name."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Final

from django.utils.translation import gettext, ngettext

from vtrr_django.conf import get_settings
from vtrr_django.domain.job import OrphanedJobs
from vtrr_django.engines.base import Engine
from vtrr_django.engines.sql import orphans as rows
from vtrr_django.engines.sql.store import Store
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues

MOST_NAMED: Final = 10
"""Of more queues that jobs were left in, only the number is told."""

_UNTOLD = (StoreUnavailable, ConfigurationError)
"""Why a place is passed over: whoever asks says elsewhere that it does not answer."""


def find(queues: Iterable[Queue]) -> list[OrphanedJobs]:
    """Return what was left behind in the places of these queues, which should answer."""
    queues = list(queues)
    return [*in_databases(queue.config.database for queue in queues), *in_stores(queues)]


def in_databases(aliases: Iterable[str]) -> list[OrphanedJobs]:
    """Return what was left behind in databases; one query each."""
    found: list[OrphanedJobs] = []
    for alias in dict.fromkeys(aliases):
        try:
            found += rows.strays(Store(alias), [q.name for q in all_queues() if _is_in(q, alias)])
        except _UNTOLD:
            continue
    return found


def _is_in(queue: Queue, alias: str) -> bool:
    try:
        return queue.engine.transaction_alias == alias
    except ConfigurationError:  # nobody knows
        return queue.config.database == alias


def in_stores(queues: Iterable[Queue]) -> list[OrphanedJobs]:
    """Return what was left behind in stores of these queues that are no database."""
    asked = {place for place, _ in _engines(queues)}
    groups: dict[Hashable, list[Engine]] = {}
    for place, engine in _engines(all_queues()):
        if place in asked:
            groups.setdefault(place, []).append(engine)
    found: list[OrphanedJobs] = []
    for engines in groups.values():
        try:
            found += type(engines[0]).strays(engines)
        except _UNTOLD:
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


def told(strays: Iterable[OrphanedJobs]) -> list[str]:
    """Return a sentence about each, and what to do about it."""
    strays = list(strays)
    sentences = [_told(one) for one in strays[:MOST_NAMED]]
    more = len(strays) - MOST_NAMED
    if more > 0:
        text = ngettext(
            "%(count)d more queue has orphaned jobs.",
            "%(count)d more queues have orphaned jobs.",
            more,
        )
        sentences.append(text % {"count": more})
    return sentences


def _told(stray: OrphanedJobs) -> str:
    counts = (
        (stray.ready, gettext("%(count)s ready")),
        (stray.scheduled, gettext("%(count)s scheduled")),
        (stray.leased, gettext("%(count)s leased")),
    )
    jobs = ", ".join(text % {"count": f"{count:,}"} for count, text in counts if count)
    if stray.queue in get_settings().queues:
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
    return message % {"queue": stray.queue, "place": stray.place, "jobs": jobs}
