"""Name tenants, describe idle ones and recognize mistyped keys, for the commands and pages.

Tenants aren't registered anywhere, so any key is valid. An unknown key only deserves a warning.
"""

from __future__ import annotations

import difflib
import logging
import unicodedata
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain, compress, islice
from typing import Final

from django.db import connections

from vtrr_django.conf import get_settings
from vtrr_django.db.store import Store
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.values import check_partition_key
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.models.tables import COMPLETED, FAILED
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.limits.plans import declared_shares, read_plans
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.stats.counts import OTHER_TENANTS
from vtrr_django.queues.stats.statements import TENANTS

logger = logging.getLogger("vtrr_django.admin")

SAMPLE_SIZE: Final = 500
"""The number of keys from each source that are compared with an unknown key."""

MAX_RANKED: Final = 10_000
"""With more waiting tenants, the busiest aren't queried, because that reads all of them."""

_MAX_COMPARED_LENGTH = 64  # difflib takes quadratic time.
_PER_TENANT = ("shares", "partition_limit", "partition_rate", "partition_backlog")
_HISTORY = {COMPLETED: "completed_at", FAILED: "failed_at"}

MAX_KEYS: Final = 10_000
"""The most keys that are read from the store, from the statistics and from each history table."""


@dataclass(frozen=True, slots=True)
class UnknownTenant:
    """A key that seems to be mistyped, and the key that was probably meant, if there is one."""

    suggestion: str | None


def idle_tenants(
    queue: Queue, keys: Collection[str], *, call_functions: bool = True
) -> list[PartitionStats]:
    """Describe tenants that have no jobs and no settings of their own.

    Raises:
        ConfigurationError: A setting is a function, which raised an exception.
        ValidationError: Its result is invalid.
    """
    config = queue.config
    if not call_functions:
        functions = [name for name in _PER_TENANT if callable(getattr(config, name))]
        config = replace(config, **dict.fromkeys(functions))  # type: ignore[arg-type]
    shares = declared_shares(config.shares, keys)
    return [
        PartitionStats(
            partition_key=key,
            share=shares.get(key, 1.0),
            limit=config.effective_limit(None, plan.limit),
            rate=None if plan.rate is None else plan.rate.text,
        )
        for key, plan in read_plans(config, keys).items()
    ]


def check_tenant(queue: Queue, key: str) -> UnknownTenant | None:
    """Return None if the queue knows the tenant.

    A tenant that was only paused or given a share or limit is known unless it resembles another
    tenant. Otherwise, repeating a mistyped command would silence the warning.

    Raises:
        StoreUnavailable: The queue's store or history is unavailable.
        ValidationError: The key is invalid.
    """
    if not key or any(map(has_jobs, queue.partitions(key))) or unsent.count(queue, key):
        return None
    return check_quiet_tenant(queue, key, queue.engine.depth())


def check_quiet_tenant(queue: Queue, key: str, depth: QueueStats) -> UnknownTenant | None:
    """Like :func:`check_tenant`, with fewer queries. It is slower if the tenant has jobs."""
    bare = key.strip()
    spellings = dict.fromkeys([key, bare, bare.lower(), bare.title(), bare.upper()])
    keys = [key, *filter(is_valid_key, islice(spellings, 1, None))]
    if not key or key in (known := known_keys(queue, keys)):
        return None
    tenants = _tenants(queue, keys, depth)
    known |= {tenant.partition_key for tenant in tenants if has_jobs(tenant)}
    if key in known:
        return None
    has_settings = any(tenant.partition_key == key for tenant in tenants)
    suggestion = next((other for other in keys if other in known), None)
    if suggestion is None:
        busiest = (one.partition_key for one in tenants if not has_settings or has_jobs(one))
        sources = busiest, chain(*_mappings(queue))
        sample = [other for source in sources for other in islice(source, SAMPLE_SIZE)]
        suggestion = closest_key(key, sample + _recent_keys(queue))
    return None if has_settings and suggestion is None else UnknownTenant(suggestion)


def strip_key(queue: Queue, text: str) -> str:
    """Remove the whitespace around a search term, unless it is part of a known tenant's key."""
    stripped = text.strip()
    if stripped == text or not is_valid_key(text):
        return stripped
    is_known = any(map(has_jobs, queue.partitions(text))) or known_keys(queue, [text])
    return text if is_known else stripped


def tenant_names(keys: Iterable[str | None]) -> dict[str, str]:
    """Return the names that ``TENANT_NAMES`` has for some keys. Errors are only logged."""
    wanted = dict.fromkeys(key for key in keys if key)
    if not wanted or (source := get_settings().tenant_names) is None:
        return {}
    try:
        found = source(list(wanted)) if callable(source) else source
        return {
            str(key): str(name)
            for key, name in found.items()
            if str(key) in wanted and name is not None
        }
    except Exception:
        logger.exception(
            "VTRR['TENANT_NAMES'] failed, so tenant keys are shown. It must accept a list of "
            "strings and return a dictionary of names by key."
        )
        return {}


def closest_key(key: str, keys: Iterable[str]) -> str | None:
    """Return the most similar other key, or None. Put the likeliest keys first."""
    wanted, others = _fold(key), dict[str, str]()
    for other in keys:
        if other and other != key:
            others.setdefault(_fold(other), other)
    # Tenant 1041 is not a misspelling of tenant 1042.
    if wanted in others or wanted.isdecimal() or len(wanted) > _MAX_COMPARED_LENGTH:
        return others.get(wanted)
    close = difflib.get_close_matches(wanted, islice(others, 4 * SAMPLE_SIZE), n=1, cutoff=0.75)
    return others[close[0]] if close else None


def _fold(key: str) -> str:
    return unicodedata.normalize("NFKC", key).strip().casefold()


def is_valid_key(key: str) -> bool:
    """Return whether a text is a valid tenant key, other than the empty one."""
    try:
        check_partition_key(key, "key", required=True)
    except ValidationError:
        return False
    return True


def has_jobs(tenant: PartitionStats) -> bool:
    """Return whether a tenant has unfinished jobs, and not only settings."""
    return bool(tenant.ready or tenant.scheduled or tenant.leased)


def _mappings(queue: Queue) -> list[Mapping[str, object]]:
    settings = (getattr(queue.config, name) for name in _PER_TENANT)
    return [setting for setting in settings if isinstance(setting, Mapping)]


def known_keys(queue: Queue, keys: Sequence[str]) -> set[str]:
    """Return those of a few keys that have an entry in a setting, history or recent statistics."""
    select = "SELECT 1 FROM {} WHERE queue = %s AND partition_key = %s"
    exists = " OR ".join(f"EXISTS ({select.format(table)})" for table in (*_HISTORY, TENANTS))
    [row] = Store(queue.config.database).read(
        f"SELECT {', '.join([exists] * len(keys))}",
        [value for key in keys for value in (queue.name, key) * (len(_HISTORY) + 1)],
    )
    declared = {key for key in keys for mapping in _mappings(queue) if key in mapping}
    return declared | set(compress(keys, row))


def _tenants(queue: Queue, keys: Sequence[str], depth: QueueStats) -> list[PartitionStats]:
    """Return the tenants with jobs or settings. If there are too many, make sure of ``keys``."""
    busiest = []
    if depth.partitions_waiting <= MAX_RANKED:
        busiest = queue.partitions(limit=MAX_RANKED + 1)
        if len(busiest) <= MAX_RANKED:
            return busiest
    return busiest + [tenant for key in keys for tenant in queue.partitions(key)]


def _recent_keys(queue: Queue) -> list[str]:
    """Return the tenants of the newest completed and failed jobs."""
    select = (
        "SELECT partition_key FROM (SELECT partition_key FROM {} WHERE queue = %s "
        "ORDER BY {} DESC LIMIT {}) newest"
    )
    sql = " UNION ALL ".join(select.format(*item, SAMPLE_SIZE) for item in _HISTORY.items())
    return [key for (key,) in Store(queue.config.database).read(sql, [queue.name] * len(_HISTORY))]


def is_known(queue: Queue, key: str) -> bool:
    """Return whether a tenant has jobs, history, recent statistics or an entry in a setting."""
    if not is_valid_key(key):
        return False
    with suppress(StoreUnavailable):  # A tenant's jobs in Redis can be listed without a database.
        if known_keys(queue, [key]):
            return True
    return any(map(has_jobs, queue.partitions(key)))


def all_keys(queue: Queue) -> set[str]:
    """Return the tenants that have jobs, history or recent statistics."""
    tenants = filter(has_jobs, queue.partitions(limit=MAX_KEYS))
    return {tenant.partition_key for tenant in tenants} | recorded_keys(queue)


def recorded_keys(queue: Queue) -> set[str]:
    """Return the tenants that have history or recent statistics."""
    store = Store(queue.config.database)
    # MariaDB skips through an index by itself, and limits recursion.
    read_history = _distinct if connections[store.alias].vendor == "mysql" else _skip_through
    queries = [_distinct(TENANTS), read_history(FAILED), read_history(COMPLETED)]
    rows = (row for sql in queries for row in store.read(sql, [queue.name] * sql.count("%s")))
    return {key for (key,) in rows} - {OTHER_TENANTS}


def _distinct(table: str) -> str:
    return f"SELECT DISTINCT partition_key FROM {table} WHERE queue = %s LIMIT {MAX_KEYS}"  # noqa: S608


def _skip_through(table: str) -> str:
    """Return a loose index scan, which reads one row for each tenant."""
    first = f"SELECT MIN(partition_key) FROM {table} WHERE queue = %s"  # noqa: S608
    return (
        f"WITH RECURSIVE seen (n, name) AS (SELECT 1, ({first}) "  # noqa: S608 - no user input
        f"UNION ALL SELECT n + 1, ({first} AND partition_key > name) "
        f"FROM seen WHERE name IS NOT NULL AND n < {MAX_KEYS}) "
        "SELECT name FROM seen WHERE name IS NOT NULL"
    )
