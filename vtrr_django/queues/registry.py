"""List the queues, and query several at once."""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import TypeVar

from django.conf import settings

from vtrr_django.conf import get_settings
from vtrr_django.domain.job import Due, JobInfo, QueueStats
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import Key, check_lookup_id
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, VTRRError
from vtrr_django.queues.queue import QUEUES, Queue, get_queue
from vtrr_django.queues.stores import StoreKey, server_of

T = TypeVar("T")


def all_queues() -> list[Queue]:
    """Return the configured queues, in the order of the settings."""
    return [get_queue(name) for name in get_settings().queues]


def depths(queues: Iterable[Queue]) -> dict[str, QueueStats | VTRRError]:
    """Return each queue's job counts, or the error that prevented counting, by name."""
    return _query_each(queues, lambda engines: type(engines[0]).depths(engines))


def dues(
    queues: Iterable[Queue], depths: Mapping[str, QueueStats | VTRRError]
) -> dict[str, Due | VTRRError]:
    """Return why jobs are waiting, for queues that :func:`depths` has counted successfully."""

    def query(engines: list[Engine]) -> list[Due]:
        counts = [
            depth for engine in engines if isinstance(depth := depths[engine.name], QueueStats)
        ]
        return type(engines[0]).dues(engines, counts)

    return _query_each(queues, query)


def _query_each(
    queues: Iterable[Queue], query: Callable[[list[Engine]], list[T]]
) -> dict[str, T | VTRRError]:
    """Query the queues of each store together. Wait for an unavailable store only once."""
    groups, errors = _group_engines(queues)
    results: dict[str, T | VTRRError] = dict(errors)
    unavailable: dict[Hashable, StoreUnavailable] = {}
    for engines in groups:
        key, names = store_key(engines[0].config), [engine.name for engine in engines]
        known = key.find_outage(unavailable)
        if known is not None:
            results |= dict.fromkeys(names, known)
            continue
        try:
            results |= zip(names, query(engines), strict=True)
        except StoreUnavailable as error:
            unavailable[key.outage_key(error)] = error
            results |= dict.fromkeys(names, error)
        except ConfigurationError as error:
            results |= dict.fromkeys(names, error)
    return results


def store_key(config: QueueConfig) -> StoreKey:
    """Identify the store and server that hold a queue's unfinished jobs."""
    if (client := config.options.get("CLIENT")) is not None:  # Each VTRRQueue may have its own.
        return StoreKey(store=id(client), server=id(client))
    server = _server_of(config)
    return StoreKey(store=config.place, server=config.place if server is None else server)


def _server_of(config: QueueConfig) -> Hashable | None:
    url, alias = config.options.get("URL"), config.options.get("CACHE")
    location = url if alias is None else settings.CACHES.get(alias, {}).get("LOCATION")
    if isinstance(location, str):
        location = [location] if alias is None else re.split("[;,]", location)
    if not isinstance(location, list | tuple):
        return None
    server = server_of(map(str, location))
    return None if server is None else (config.engine, server)


def live_jobs(queues: Iterable[Queue], job_id: Key) -> list[JobInfo]:
    """Return the unfinished jobs with this id, skipping queues that are unavailable."""
    job_id = check_lookup_id(job_id, "job_id")
    results = _query_each(queues, lambda engines: type(engines[0]).each_job(engines, job_id))
    return [job for job in results.values() if isinstance(job, JobInfo)]


def _group_engines(
    queues: Iterable[Queue],
) -> tuple[list[list[Engine]], dict[str, VTRRError]]:
    """Group the engines that can be queried together, and collect configuration errors."""
    groups: dict[Hashable, list[Engine]] = {}
    errors: dict[str, VTRRError] = {}
    for queue in queues:
        try:
            engine = queue.engine
        except ConfigurationError as error:
            errors[queue.name] = error
            continue
        alone = None if engine.counts_together else queue.name
        groups.setdefault((type(engine), engine.config.place, alone), []).append(engine)
    return list(groups.values()), errors


def known_queues() -> list[Queue]:
    """Return every queue that this process has requested, even if it is not configured."""
    return list(QUEUES.values())
