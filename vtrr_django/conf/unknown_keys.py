"""What to tell a user about a key that is not a setting."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from vtrr_django.domain.hints import question, suggest

_CELERY_PREFIX: Final = re.compile(r"^(CELERY_)?((TASK|WORKER)_)?")

_GUESSES: Final[Mapping[str, Sequence[str]]] = {
    "BATCH_TTL": ("BATCH_RETENTION",),
    "CACHE": ("CACHE_ALIAS", "CACHE_NAME"),
    "CELERY_QUEUE": ("CELERY", "CELERY_QUEUE_NAME"),
    "COMPLETED_RETENTION": ("RETENTION",),
    "DATABASE": ("DB", "DATABASE_ALIAS"),
    "ENGINE": ("BACKEND", "STORE"),
    "ENQUEUE_ON_COMMIT": ("ON_COMMIT",),
    "FAILED_RETENTION": ("RETENTION",),
    "HEALTH_MAX_WAIT": ("MAX_WAIT",),
    "HISTORY_TTL": ("RETENTION", "HISTORY"),
    "LEASE_SECONDS": ("LEASE", "LEASE_SECS", "LEASE_TIME", "LEASE_TIMEOUT", "VISIBILITY_TIMEOUT"),
    "LIMIT": ("QUEUE_LIMIT", "CONCURRENCY_LIMIT"),
    "MAX_PAYLOAD_BYTES": ("MAX_PAYLOAD", "MAX_PAYLOAD_SIZE"),
    "MAX_RESULT_BYTES": ("MAX_RESULT", "MAX_RESULT_SIZE"),
    "PARTITION_BACKLOG": (
        *("BACKLOG", "BACKLOG_LIMIT", "MAX_BACKLOG", "MAX_PARTITION_BACKLOG"),
        *("PARTITION_BACKLOG_LIMIT", "TENANT_BACKLOG"),
    ),
    "PARTITION_LIMIT": (
        *("CONCURRENCY_LIMIT", "PARTITION_CONCURRENCY", "PARTITION_CONCURRENCY_LIMIT"),
        *("TENANT_CONCURRENCY", "TENANT_LIMIT"),
    ),
    "PARTITION_RATE": ("PARTITION_RATE_LIMIT", "RATE_LIMIT", "TENANT_RATE", "TENANT_RATE_LIMIT"),
    "PARTITION_RETENTION": ("TENANT_RETENTION",),
    "PREFETCH": ("PREFETCH_COUNT", "PREFETCH_MULTIPLIER"),
    "RATE": ("QUEUE_RATE", "RATE_LIMIT"),
    "RESERVE": ("RESERVED_SLOTS",),
    "RESULT_TTL": ("RESULT_EXPIRES",),
    "SECRET": ("API_SECRET", "SECRET_KEY"),
    "SHARES": ("TENANT_SHARES", "WEIGHTS"),
    "SOFT_TIME_LIMIT": ("JOB_TIMEOUT", "MAX_TIMEOUT", "SOFT_LIMIT", "SOFT_TIMEOUT", "TIMEOUT"),
    "TIME_LIMIT": (
        "HARD_TIME_LIMIT",
        "JOB_TIMEOUT",
        "MAX_TIMEOUT",
        "TIME_LIMIT_SECONDS",
        "TIMEOUT",
    ),
    "URL": ("HOST", "PORT", "REDIS_URL"),
}
"""Each setting, and the names that people guess for it."""

_SYNONYMS: Final = {
    guess: [setting for setting in _GUESSES if guess in _GUESSES[setting]]
    for guesses in _GUESSES.values()
    for guess in guesses
}

_ADVICE: Final = {
    **dict.fromkeys(
        ("CONCURRENCY", "PROCESSES", "THREADS", "WORKERS"),
        "A worker's command line sets how many jobs it runs at once, as in vtrr_worker --processes "
        "4. To cap running jobs, set a queue's LIMIT or PARTITION_LIMIT.",
    ),
    **dict.fromkeys(
        ("MAX_ATTEMPTS", "MAX_RETRIES", "RETRIES"),
        "Set the queue's 'RETRY': {'max_retries': ...}.",
    ),
    **dict.fromkeys(
        ("DEFAULT_RETRY_DELAY", "RETRY_BACKOFF", "RETRY_DELAY", "RETRY_POLICY"),
        "Set the queue's 'RETRY': {'base_delay': ..., 'backoff': ...}.",
    ),
    "ALWAYS_EAGER": "To run jobs in a test, call vtrr_django.testing.run_jobs().",
    **dict.fromkeys(
        ("BROKER_URL", "CELERY_URL"),
        "The broker stays in Celery's settings. For jobs in Redis, set the queue's ENGINE and URL.",
    ),
    "POLL_INTERVAL": "Pass --poll-interval to vtrr_worker.",
}
"""Guesses that no single setting stands for."""


def describe_unknown(key: object, here: Collection[str], top: Collection[str]) -> str:
    """Explain a key that is not valid ``here``, given the global settings."""
    if key in top:
        return f"This is a global setting. Move it to VTRR[{key!r}]."
    given = str(key).upper()
    name = _CELERY_PREFIX.sub("", given)
    if advice := _ADVICE.get(given) or _ADVICE.get(name):
        hint = f" {advice}"
    else:
        known = list(dict.fromkeys([*here, *top]))
        names = suggest(given, known, _SYNONYMS) or suggest(name, known, _SYNONYMS)
        hint = question(names)
        if names and names[0] not in here:
            hint += " That belongs in VTRR."
    return f"Unknown setting.{hint} Valid settings are {', '.join(sorted(here))}."
