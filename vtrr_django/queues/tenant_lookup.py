"""Describe idle tenants and recognize mistyped keys, for the commands and the admin.

Tenants aren't registered anywhere, so any key is valid. An unknown key only deserves a warning.
"""

from __future__ import annotations

import difflib
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, islice
from typing import Final

from vtrr_django.domain.job import PartitionStats
from vtrr_django.domain.values import check_partition_key
from vtrr_django.engines.sql.store import Store
from vtrr_django.exceptions import ValidationError
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.plans import read_plans
from vtrr_django.queues.queue import Queue
from vtrr_django.tasks.validation import declared_shares

SAMPLE_SIZE: Final = 500
"""The number of keys from each source that are compared with an unknown key."""

MAX_RANKED: Final = 10_000
"""With more waiting tenants, the busiest aren't queried, because that reads all of them."""

_MAX_COMPARED_LENGTH = 64  # difflib takes quadratic time.
_PER_TENANT = ("shares", "partition_limit", "partition_rate", "partition_backlog")
_HISTORY = ((CompletedJob, "-completed_at"), (FailedJob, "-failed_at"))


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
    if not key:
        return None
    found = queue.partitions(key)
    if _is_used(queue, key, found):
        return None
    suggestion = _variant(queue, key) or closest_key(key, _sample(queue, idle=not found))
    return None if found and suggestion is None else UnknownTenant(suggestion)


def strip_key(queue: Queue, text: str) -> str:
    """Remove the whitespace around a search term, unless it is part of a known tenant's key."""
    stripped = text.strip()
    if stripped != text and _is_valid(text) and _is_used(queue, text, queue.partitions(text)):
        return text
    return stripped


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


def _is_valid(key: str) -> bool:
    try:
        check_partition_key(key, "key", required=True)
    except ValidationError:
        return False
    return True


def _has_jobs(tenant: PartitionStats) -> bool:
    return bool(tenant.ready or tenant.scheduled or tenant.leased)


def _mappings(queue: Queue) -> list[Mapping[str, object]]:
    settings = (getattr(queue.config, name) for name in _PER_TENANT)
    return [setting for setting in settings if isinstance(setting, Mapping)]


def _is_used(queue: Queue, key: str, found: Iterable[PartitionStats]) -> bool:
    """Return whether the tenant has jobs, an entry in a setting, history or recent statistics."""
    if any(map(_has_jobs, found)) or any(key in mapping for mapping in _mappings(queue)):
        return True
    store = Store(queue.config.database)
    completed, failed = (
        model.objects.using(store.alias).filter(queue=queue.name, partition_key=key)
        for model, _ in _HISTORY
    )
    return store.with_retries(lambda: completed.exists() or failed.exists()) or bool(
        queue.figures.tenants([key])
    )


def _variant(queue: Queue, key: str) -> str | None:
    """Look up the key without its spaces and in other cases. This finds any tenant by index."""
    bare = key.strip()
    for other in dict.fromkeys([bare, bare.lower(), bare.title(), bare.upper()]):
        if other != key and _is_valid(other) and _is_used(queue, other, queue.partitions(other)):
            return other
    return None


def _sample(queue: Queue, *, idle: bool) -> Iterator[str]:
    """Yield the keys of busy, declared and recent tenants. ``idle`` adds merely configured ones."""
    if queue.engine.depth().partitions_waiting <= MAX_RANKED:
        busiest = queue.partitions(limit=SAMPLE_SIZE)
        yield from (tenant.partition_key for tenant in busiest if idle or _has_jobs(tenant))
    yield from islice(chain(*_mappings(queue)), SAMPLE_SIZE)
    store = Store(queue.config.database)
    for model, newest_first in _HISTORY:
        rows = model.objects.using(store.alias).filter(queue=queue.name).order_by(newest_first)
        keys = rows.values_list("partition_key", flat=True)[:SAMPLE_SIZE]
        yield from store.with_retries(partial(list, keys))
