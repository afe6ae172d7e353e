"""The default ``partition_key`` of the methods that change one tenant or a whole queue."""

from __future__ import annotations

import logging
from typing import Any

from vtrr_django.domain.values import Key, check_partition_key

logger = logging.getLogger("vtrr_django.queue")


class _AllTenants:
    def __repr__(self) -> str:
        return "<all tenants>"


ALL_TENANTS: Any = _AllTenants()


def or_all(key: str | None) -> Key:
    """Return ``key``, or ``ALL_TENANTS`` for None, as passing None for a tenant logs a warning."""
    return ALL_TENANTS if key is None else key


def changed_tenant(partition_key: Key | None, queue: str, method: str) -> str | None:
    """Return the tenant that a method changes, or None for all of them.

    Passing None explicitly logs a warning, because it may come from a user who has no tenant.
    """
    if partition_key is None:
        logger.warning(
            "%s() was called with partition_key=None, so it applies to every tenant of queue %s. "
            "For one tenant, use queue.for_tenant(key).%s(), which rejects None. For all tenants, "
            "omit partition_key.",
            method,
            queue,
            method,
            extra={"queue": queue},
            stacklevel=3,
        )
    if partition_key is None or partition_key is ALL_TENANTS:
        return None
    return check_partition_key(partition_key, "partition_key", required=False)
