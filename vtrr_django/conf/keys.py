"""The keys of ``settings.VTRR``, and the parser of each."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from vtrr_django.conf import parsers, rates
from vtrr_django.conf.parsers import Parser
from vtrr_django.domain.context.propagation import check_propagators
from vtrr_django.domain.settings.config import MIN_RETENTION_SECONDS
from vtrr_django.domain.values import MAX_INT32

MAX_METRICS_TENANTS = 100
MAX_METRICS_TASKS = 200
"""Each tenant adds three lines per queue to every scrape of ``/metrics``."""

_MAX_LONG_POLLS = 1000
"""Each long poll occupies a server thread, and a connection while it checks for jobs."""

QUEUE_FIELDS: Mapping[str, Parser] = {
    "COST": parsers.choice("weight", "runtime"),
    "ENQUEUE_ON_COMMIT": parsers.boolean,
    "MAX_PAYLOAD_BYTES": parsers.integer(100),
    "MAX_RESULT_BYTES": parsers.integer(100),
    "RESULT_TTL": parsers.seconds(1, optional=True),
    "BATCH_TTL": parsers.seconds(1, optional=True),
    "HISTORY_TTL": parsers.seconds(MIN_RETENTION_SECONDS, optional=True),
    "ENGINE": parsers.engine,
    "DATABASE": parsers.text(),
    "CELERY_QUEUE": parsers.celery_queue,
    "MAX_CONCURRENCY": parsers.integer(1),
    "LEASE_SECONDS": parsers.seconds(1),
    "HEARTBEAT": parsers.boolean,
    "MAX_TIMEOUTS": parsers.integer(1, optional=True),
    "RECLAIM_INTERVAL": parsers.seconds(0.1),
    "RECLAIM_QUEUE": parsers.text(optional=True),
    "LIMIT": parsers.integer(1, MAX_INT32, optional=True),
    "PARTITION_LIMIT": parsers.per_tenant(parsers.integer(1, MAX_INT32, optional=True), "limit"),
    "PARTITION_RATE": parsers.per_tenant(parsers.tenant_rate, "rate"),
    "PARTITION_BACKLOG": parsers.per_tenant(parsers.integer(0, MAX_INT32, optional=True), "limit"),
    "RATE": rates.rate_or_name(None),
    "RESERVE": parsers.integer(0),
    "TIME_SLICE": parsers.seconds(0, optional=True),
    "SHARES": parsers.shares,
    "COMPLETED_RETENTION": parsers.integer(0, optional=True),
    "FAILED_RETENTION": parsers.integer(0, optional=True),
    "PARTITION_RETENTION": parsers.integer(0, MAX_INT32),
    "RETRY": parsers.retry,
    "RELIABLE_ENQUEUE": parsers.boolean,
    "RERUN_FINISHED_IDS": parsers.boolean,
    "TIME_LIMIT": parsers.seconds(0.001, optional=True),
    "SOFT_TIME_LIMIT": parsers.seconds(0.001, optional=True),
    "PREFETCH": parsers.integer(1),
    "EVENT_LOOP": parsers.event_loop,
    "NOTIFY": parsers.notify,
    "HEALTH_MAX_READY": parsers.integer(0, optional=True),
    "HEALTH_MAX_WAIT": parsers.seconds(1, optional=True),
}

ENGINE_OPTIONS: Mapping[str, Parser] = {
    "CACHE": parsers.text(optional=True),
    "URL": parsers.url,
    "HASH_TAG": parsers.boolean,
    "MIN_REPLICAS": parsers.integer(0, MAX_INT32),
    "DRAIN_SECONDS": parsers.seconds(0, optional=True),
}
"""Keys that only some engines or runners read; kept in ``QueueConfig.options``."""

QUEUE_KEYS: Mapping[str, Parser] = {**QUEUE_FIELDS, **ENGINE_OPTIONS}
"""Keys of a queue's entry. Beside ``QUEUES``, they are the defaults of all queues."""

GLOBAL_KEYS: Mapping[str, Parser] = {
    "RATES": rates.named_rates,
    "SECRET": parsers.secret,
    "ALLOW_LOOPBACK": parsers.boolean,
    "REDACT": parsers.function,
    "TENANT_NAMES": parsers.mapping_or_callable,
    "TENANT_SCOPE": parsers.function,
    "REQUEST_TENANT": parsers.function,
    "CONTEXT": check_propagators,
    "METRICS_TENANTS": parsers.integer(0, MAX_METRICS_TENANTS),
    "METRICS_TASKS": parsers.integer(0, MAX_METRICS_TASKS),
    "LONG_POLLS": parsers.integer(0, _MAX_LONG_POLLS, optional=True),
}

IMPORTING_KEYS: Final = {
    *("REDACT", "TENANT_NAMES", "TENANT_SCOPE", "REQUEST_TENANT", "CONTEXT"),
    *("SHARES", "PARTITION_LIMIT", "PARTITION_RATE", "PARTITION_BACKLOG"),
}
"""Keys whose parsers import dotted paths."""

REDIS_KEYS: Final = ("CACHE", "URL", "HASH_TAG", "MIN_REPLICAS")
"""Keys that have no effect if the ``ENGINE`` is "orm"."""

CELERY_KEYS: Final = ("DRAIN_SECONDS", "RECLAIM_QUEUE")
"""Keys that have no effect without a ``CELERY_QUEUE``."""
