"""The default ``partition_key`` of the methods that change one tenant or a whole queue."""

from __future__ import annotations

from typing import Any

from vtrr_django.domain.values import Key, check_partition_key
from vtrr_django.exceptions import ValidationError


class _AllTenants:
    def __repr__(self) -> str:
        return "<all tenants>"


ALL_TENANTS: Any = _AllTenants()


def or_all(key: str | None) -> Key:
    """Return ``key``, or ``ALL_TENANTS`` for None, which must mean that no tenant was selected."""
    return ALL_TENANTS if key is None else key


def changed_tenant(partition_key: Key) -> str | None:
    """Return the tenant that a method changes, or None for all of them.

    An explicit None is rejected, because it may come from a user who has no tenant.
    """
    if partition_key is ALL_TENANTS:
        return None
    if partition_key is None:
        raise ValidationError(
            "partition_key",
            "Must be a tenant's key, not None. To apply this to all tenants, omit partition_key.",
        )
    return check_partition_key(partition_key, "partition_key", required=False)
