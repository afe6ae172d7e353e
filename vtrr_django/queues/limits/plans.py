"""Pass each tenant's share and *plan* (its rate and concurrency limit) to the engine.

An enqueue reads them from the settings. An engine leases no job of a tenant whose plan it doesn't
know yet, as when the jobs are older than the setting.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from functools import partial
from typing import NamedTuple

from vtrr_django.domain.settings.config import QueueConfig, Shares
from vtrr_django.domain.settings.per_tenant import Plan
from vtrr_django.domain.settings.rates import Rate, check_rate
from vtrr_django.domain.values import check_limit, check_share, pluralize
from vtrr_django.engines.base import Engine
from vtrr_django.queues.limits.settings import read_each, read_setting

logger = logging.getLogger("vtrr_django.queue")

RETRY_SECONDS = 10.0
"""How long a tenant's jobs wait if its plan is unknown and cannot be read."""


class Declared(NamedTuple):
    """The shares and ``plans`` (rates and concurrency limits) from the settings, by tenant."""

    shares: Mapping[str, float]
    plans: Mapping[str, Plan]

    @classmethod
    def union(cls, parts: Collection[Declared]) -> Declared:
        shares = {key: share for part in parts for key, share in part.shares.items()}
        return cls(shares, {key: plan for part in parts for key, plan in part.plans.items()})


def read_declared(config: QueueConfig, keys: Collection[str]) -> Declared:
    """Read the tenants' shares, rates and concurrency limits, which may call project code."""
    plans = read_plans(config, keys) if config.has_plans else {}
    return Declared(declared_shares(config.shares, keys), plans)


def read_plans(config: QueueConfig, keys: Collection[str]) -> dict[str, Plan]:
    """Return the tenants' rates and concurrency limits according to the settings."""
    rates = read_setting("PARTITION_RATE", config.partition_rate, keys, _check_rate, "a rate")
    limits = read_setting("PARTITION_LIMIT", config.partition_limit, keys, check_limit)
    return {key: Plan(rates[key], limits[key]) for key in keys}


def _check_rate(value: object, path: str) -> Rate | None:
    return None if value == "" else check_rate(value, path)  # A blank CharField means no limit.


def update_plans(engine: Engine, keys: Collection[str]) -> list[str]:
    """Store tenants' rate and concurrency settings. Log and return tenants with unreadable ones."""
    plans, errors = read_each(partial(read_plans, engine.config), keys)
    if first := next(iter(errors.values()), None):
        logger.error(
            "Could not read the limits of %s in queue %s. They keep their previous "
            "limits. If they have none, their jobs wait until this is fixed. Error: %s",
            pluralize(len(errors), "tenant"),
            engine.name,
            first,
            exc_info=first,
        )
    engine.declare(plans)
    return list(errors)


def look_up_plans(engine: Engine, keys: Collection[str]) -> None:
    """Store tenants' rate and concurrency settings. Briefly throttle those with unreadable ones."""
    for key in update_plans(engine, keys):
        engine.throttle(key, RETRY_SECONDS)


def declared_shares(shares: Shares | None, keys: Collection[str]) -> dict[str, float]:
    """Return the tenants' shares according to the ``SHARES`` setting. The default is 1."""
    if shares is None:
        return {}
    found = read_setting("SHARES", shares, keys, check_share)
    return {key: 1.0 if share is None else share for key, share in found.items()}
