"""Explain a full Redis that is also Celery's broker, to which workers must be able to write."""

from __future__ import annotations

from vtrr_django.domain import integrations
from vtrr_django.engines.base import Engine
from vtrr_django.engines.redis.address import comparable_address, comparable_host
from vtrr_django.engines.redis.client import Client


def shared_broker_advice(engine: Engine, client: Client | None) -> str:
    """Return the consequence and a way out, or "" if the queue's workers don't need that server."""
    if engine.config.celery_queue is not None:
        problem = "Celery workers cannot take jobs"
        way_out = f'run the waiting jobs with "manage.py vtrr_worker --queue {engine.name}"'
    elif engine.holds_messages():
        problem = "Celery workers cannot start"
        way_out = f'delete jobs with "manage.py vtrr_purge --queue {engine.name} --tenant KEY"'
    else:
        return ""
    if (is_shared := _is_broker(client)) is False:
        return ""
    shared = "Celery's broker is on the same server,"
    reason = f"{shared} so" if is_shared else f"If {shared}"
    return f"{reason} {problem} while it is full. Increase maxmemory, or {way_out}."


def _is_broker(client: Client | None) -> bool | None:
    """Return whether a client uses the broker's server, or None if the addresses don't show it."""
    try:
        if (broker := integrations.redis_broker()) is None:
            return False
    except Exception:  # noqa: BLE001 - the system checks report Celery's settings
        return None
    host, port = broker
    pool = getattr(client, "connection_pool", None)
    own = None if pool is None else comparable_address(pool)
    if port is None or not isinstance(own, tuple) or own[0] != comparable_host(host):
        return None  # One server can have several names.
    return bool(own[1] == port)
