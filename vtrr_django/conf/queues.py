"""Combine a queue's own settings with those beside ``QUEUES``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from vtrr_django.conf.keys import CELERY_KEYS, ENGINE_OPTIONS, QUEUE_FIELDS, REDIS_KEYS
from vtrr_django.domain.settings.config import QueueConfig


def combine(
    name: str, own: Mapping[str, Any], defaults: Mapping[str, Any], path: str
) -> QueueConfig:
    """Return a queue's configuration from parsed values. ``path`` is where ``own`` is written."""
    skipped = set(_not_inherited(own, defaults))
    values = {key: one for key, one in defaults.items() if key not in skipped} | dict(own)
    if values.get("CELERY_QUEUE") is True:
        values["CELERY_QUEUE"] = f"vtrr_{name}"
    fields = {key.lower(): one for key, one in values.items() if key in QUEUE_FIELDS}
    return QueueConfig(
        **_implied_defaults(fields) | fields,
        options={key: one for key, one in values.items() if key in ENGINE_OPTIONS},
        paths={key: f"{path if key in own else 'VTRR'}[{key!r}]" for key in values},
    )


def _not_inherited(own: Mapping[str, Any], defaults: Mapping[str, Any]) -> Iterator[str]:
    """Yield the keys that a queue's other settings replace, or make meaningless."""
    values = {**defaults, **own}
    if values.get("ENGINE", "orm") == "orm":
        yield from REDIS_KEYS
    if own.get("CACHE") or own.get("URL"):
        yield from ("CACHE", "URL")
    if not values.get("CELERY_QUEUE"):
        yield from CELERY_KEYS
    if own.get("COMPLETED_RETENTION") == 0:
        yield "PARTITION_RETENTION"


def _implied_defaults(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the defaults that depend on a queue's other settings."""
    defaults: dict[str, Any] = {}
    if fields.get("engine") == "redis":
        defaults["reliable_enqueue"] = True
    if (limit := fields.get("limit")) is not None:
        defaults["prefetch"] = 1  # Prefetched jobs would use up the limit without running.
        if fields.get("celery_queue") or fields.get("reserve"):
            defaults["max_concurrency"] = max(limit, QueueConfig().max_concurrency)
    return defaults


def conflicts(name: str, config: QueueConfig, *, knows_concurrency: bool) -> Iterator[str]:
    """Yield an error for each setting of a queue that contradicts another."""

    def error(key: str, text: str, other: str) -> str:
        """Name the other setting by its path if it is written in another place."""
        path = config.path(name, key)
        where = config.paths.get(other, other)
        is_beside = where == path.removesuffix(f"[{key!r}]") + f"[{other!r}]"
        return f"{path}: {text.format(other if is_beside else where)}"

    reserve, slots, limit = config.reserve, config.max_concurrency, config.limit
    if knows_concurrency and reserve >= slots:
        yield error(
            "RESERVE", f"Must be less than {{}} ({slots}), not {reserve}.", "MAX_CONCURRENCY"
        )
    if limit is not None and reserve >= limit:
        yield error("RESERVE", f"Must be less than {{}} ({limit}), not {reserve}.", "LIMIT")
    is_set = "PARTITION_RETENTION" in config.paths
    if config.completed_retention == 0 and is_set and config.partition_retention:
        text = (
            "{} is 0, so no completed job is recorded. Set that to at least 1, or remove this "
            "setting."
        )
        yield error("PARTITION_RETENTION", text, "COMPLETED_RETENTION")
    soft, hard = config.soft_time_limit, config.time_limit
    if soft is not None and hard is not None and soft >= hard:
        text = f"Must be less than {{}} ({hard:g}), not {soft:g}."
        yield error("SOFT_TIME_LIMIT", text, "TIME_LIMIT")
