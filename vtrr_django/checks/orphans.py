"""Checks for a store's jobs and settings that belong to no configured queue of this site."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from django.core import checks
from django.core.checks import CheckMessage
from django.db import DatabaseError, connections

from vtrr_django.checks.utils import configured_queues
from vtrr_django.exceptions import QueueTaken
from vtrr_django.models import Job, StoreSighting
from vtrr_django.queues.queue import get_queue
from vtrr_django.queues.registry import depths
from vtrr_django.queues.reports import orphans


def check_orphans_in_databases(
    *, databases: Sequence[str] | None = None, **kwargs: Any
) -> Iterator[CheckMessage]:
    """W018: A database has orphaned jobs or settings. ``migrate`` also runs this check."""
    if not databases or not configured_queues():
        return
    tables = {alias: _tables(alias) for alias in databases}
    aliases = [alias for alias in databases if Job._meta.db_table in tables[alias]]
    queues = [
        get_queue(name)
        for name, config in configured_queues()
        if StoreSighting._meta.db_table in tables.get(config.database, ())
    ]
    yield from _messages(orphans.in_databases(aliases, queues))


def check_orphans_in_stores(**kwargs: Any) -> Iterator[CheckMessage]:
    """E024: A Redis queue belongs to another site. W018: Redis has orphaned jobs."""
    queues = [get_queue(name) for name, _ in configured_queues()]
    for error in depths(one for one in queues if one.config.engine == "redis").values():
        if isinstance(error, QueueTaken):
            hint = "Also give each site its own Celery broker, or its own database number there."
            yield checks.Error(str(error), hint, "settings.VTRR", "vtrr.E024")
    if queues:
        yield from _messages(orphans.in_stores(queues))


def _tables(alias: str) -> list[str]:
    try:
        return connections[alias].introspection.table_names()
    except DatabaseError:  # The migrate command reports this itself.
        return []


def _messages(found: Sequence[orphans.Orphans]) -> Iterator[CheckMessage]:
    for sentence in orphans.warnings(found):
        yield checks.Warning(
            sentence,
            hint="vtrr_stats and the Queues page in the admin also list orphaned jobs.",
            obj="settings.VTRR['QUEUES']",
            id="vtrr.W018",
        )
