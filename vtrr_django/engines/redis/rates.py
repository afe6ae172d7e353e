"""Encode and decode rates and limits for ``lib/rates.lua``, which describes the formats."""

from __future__ import annotations

import re

from vtrr_django.domain.leasing.limits import TenantLimits
from vtrr_django.domain.settings.rates import Rate

_RATE = r"(?:\d+,\d+,([^|]*)|-)?"
_RECORD = re.compile(rf"{_RATE}\|({_RATE})\|(\d+)?\|(\d+)?\|(\d+)?")


def encode_rate(rate: Rate | None, missing: str = "") -> str:
    """Encode a tenant's rate for the Lua scripts. None becomes ``missing``."""
    return missing if rate is None else f"{rate.interval},{rate.burst},{rate.text}"


def decode_limits(record: str, limit: str = "-") -> TenantLimits:
    """Decode a tenant's rates, throttle and concurrency ``limit``. Corrupt values become None."""
    own = None if limit == "-" else int(limit)
    if (match := _RECORD.fullmatch(record)) is None:
        return TenantLimits(in_flight_limit=own)
    rate, has_plan, declared_rate, *numbers = match.groups()
    declared_limit, empty_at, throttled_until = (int(one) if one else None for one in numbers)
    return TenantLimits(
        in_flight_limit=own,
        declared_limit=declared_limit,
        rate=rate,
        declared_rate=(declared_rate or "") if has_plan else None,
        empty_at=empty_at,
        throttled_until=throttled_until,
    )
