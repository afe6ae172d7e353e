"""Validate a job's arguments and options, and build the ``NewJob`` that an engine stores."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from django.conf import settings
from django.utils import timezone

from vtrr_django.domain import values as checks
from vtrr_django.domain.config import Shares
from vtrr_django.domain.ids import new_job_ids
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.payload import dump_payload
from vtrr_django.exceptions import ConfigurationError, ValidationError

_COMMON_KEYS = frozenset(("args", "kwargs", "weight", "priority"))
"""Most items have only these keys, and skip the slower checks."""


def new_job(
    task_name: str,
    item: Mapping[str, Any],
    partition_key: str,
    *,
    fresh_id: str,
    max_bytes: int,
    path: str = "",
) -> NewJob:
    """Build a job from an item of ``.queue(tasks=[...])``. ``path`` prefixes error paths."""
    prefix = f"{path}." if path else ""
    payload = dump_payload(
        item.get("args", []), item.get("kwargs", {}), max_bytes=max_bytes, path=path
    )
    weight, priority = 1, 0
    if "weight" in item:
        weight = checks.check_weight(item["weight"], prefix + "weight")
    if "priority" in item:
        priority = checks.check_priority(item["priority"], prefix + "priority")
    if _COMMON_KEYS.issuperset(item):
        return NewJob(fresh_id, task_name, payload, partition_key, weight, priority)

    def optional(name: str, check: Callable[[Any, str], Any]) -> Any:
        value = item.get(name)
        return None if value is None else check(value, prefix + name)

    delay = optional("delay", checks.check_delay)
    due_at = optional("scheduled_at", _check_due_at)
    if delay is not None and due_at is not None:
        raise ValidationError(prefix + "delay", "Specify either delay or scheduled_at, not both.")
    custom_id = optional("id", checks.check_job_id)
    return NewJob(
        id=fresh_id if custom_id is None else custom_id,
        given_id=custom_id is not None,
        task_name=task_name,
        payload=payload,
        partition_key=partition_key,
        weight=weight,
        priority=priority,
        delay=delay,
        due_at=due_at,
        msg_id=optional("msg_id", checks.check_msg_id),
        parent_id=optional("parent_id", checks.check_parent_id),
    )


def jobs_from_items(
    items: Sequence[Mapping[str, Any]], *, max_bytes: int, path: str
) -> list[NewJob]:
    """Build jobs from items that also have a ``task`` and an optional ``partition_key``.

    ``path`` is the list's name in error messages, or "" for a single item.
    """
    jobs = []
    for index, (item, fresh_id) in enumerate(zip(items, new_job_ids(len(items)), strict=True)):
        item_path = f"{path}[{index}]" if path else ""
        prefix = f"{item_path}." if item_path else ""
        task_name = checks.check_task_name(item.get("task"), prefix + "task")
        key = checks.check_partition_key(
            item.get("partition_key", ""), prefix + "partition_key", required=False
        )
        jobs.append(
            new_job(task_name, item, key, fresh_id=fresh_id, max_bytes=max_bytes, path=item_path)
        )
    return jobs


def _check_due_at(value: Any, path: str) -> datetime:
    # A client of the HTTP API may have no settings.
    naive = isinstance(value, datetime) and timezone.is_naive(value)
    if naive and settings.configured and not settings.USE_TZ:
        value = timezone.make_aware(value)
    return checks.check_due_at(value, path)


def declared_shares(shares: Shares | None, keys: Iterable[str]) -> dict[str, float]:
    """Return the tenants' shares according to the ``SHARES`` setting. The default is 1."""
    if shares is None:
        return {}
    get_share = shares if callable(shares) else shares.get
    found = {}
    for key in keys:
        try:
            share = get_share(key)
        except Exception as error:
            # Omit the error's message, which may contain secrets and would appear in the admin.
            raise ConfigurationError(
                f"The SHARES function {_name(get_share)} raised {type(error).__name__} for tenant "
                f"{key!r}. It must return a number or None."
            ) from error
        found[key] = 1.0 if share is None else checks.check_share(share, f"SHARES[{key!r}]")
    return found


def _name(get_share: object) -> str:
    """Return the dotted path of a function, or of the class of another callable."""
    named = get_share if hasattr(get_share, "__qualname__") else type(get_share)
    return f"{named.__module__}.{named.__qualname__}"
