"""Checks for invalid and unused settings."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from django.conf import settings
from django.core import checks
from django.core.checks import CheckMessage, Error

from vtrr_django import conf
from vtrr_django.checks.utils import configured_queues, queue_path, without_repeats
from vtrr_django.conf import errors, parsers
from vtrr_django.conf.keys import CELERY_KEYS, REDIS_KEYS
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.queues.queue import get_queue

_MIDDLEWARE = "vtrr_django.middleware.tenant_middleware"


def check_settings(**kwargs: Any) -> Iterator[CheckMessage]:
    """E001: ``settings.VTRR`` is invalid."""
    try:
        conf.get_settings()
    except ConfigurationError as error:
        for message in errors.split(error):
            yield Error(message, hint="Correct the setting.", obj="settings.VTRR", id="vtrr.E001")
        return


@without_repeats
def check_unused(**kwargs: Any) -> Iterator[CheckMessage]:
    """W009: A setting has no effect on its queue, or one beside ``QUEUES`` has none on any."""
    unused = {name: _unused_keys(name, config) for name, config in configured_queues()}
    for name, config in configured_queues():
        own = {**config.options, "RECLAIM_QUEUE": config.reclaim_queue}
        own["MAX_CONCURRENCY"] = config.max_concurrency
        for key, (lack, hint) in unused[name].items():
            if config.has_own(key) and _is_set(key, own):
                yield _unused(queue_path(name, key), key, f"this queue {lack}", hint)
            is_used = any(key not in keys for keys in unused.values())
            if not is_used and _is_set(key, conf.get_settings().defaults):
                yield _unused(f"settings.VTRR[{key!r}]", key, f"every queue {lack}", hint)


def check_middleware(**kwargs: Any) -> Iterator[CheckMessage]:
    """W009: ``REQUEST_TENANT`` is set, but its middleware is not installed."""
    value = getattr(settings, "VTRR", None)
    if not (isinstance(value, Mapping) and value.get("REQUEST_TENANT")):
        return
    if _MIDDLEWARE not in settings.MIDDLEWARE:
        yield checks.Warning(
            "REQUEST_TENANT has no effect because its middleware is not installed.",
            hint=f'Add "{_MIDDLEWARE}" to MIDDLEWARE.',
            obj="settings.VTRR['REQUEST_TENANT']",
            id="vtrr.W009",
        )


def check_rates(**kwargs: Any) -> Iterator[CheckMessage]:
    """W026: No queue names an entry of ``RATES``."""
    value = getattr(settings, "VTRR", None)
    if not (isinstance(value, Mapping) and (queues := configured_queues())):
        return
    used = {config.rate.bucket for _, config in queues if config.rate is not None}
    for name, rate in value.get("RATES", {}).items():
        if f"rate:{name}" not in used and parsers.rate(rate, "RATES") is not None:
            yield checks.Warning(
                f"The rate {name!r} limits nothing because no queue names it.",
                hint=f"Set a queue's RATE to {name!r}, or remove the rate.",
                obj=f"settings.VTRR['RATES'][{name!r}]",
                id="vtrr.W026",
            )


def _unused_keys(name: str, config: QueueConfig) -> dict[str, tuple[str, str]]:
    """Return the settings that would have no effect on a queue, each with a reason and a hint."""
    keys: dict[str, tuple[str, str]] = {}
    if config.engine == "orm":
        hint = "Remove it, or set ENGINE to 'redis'."
        keys |= dict.fromkeys(REDIS_KEYS, ("has the ENGINE 'orm'", hint))
    if config.celery_queue is not None or get_queue(name).holds_for:
        return keys
    keys |= dict.fromkeys(CELERY_KEYS, ("has no CELERY_QUEUE", "Remove it, or set CELERY_QUEUE."))
    if not config.reserve:
        hint = (
            "Remove it, or set RESERVE. To choose how many jobs run at once, use vtrr_worker "
            "--processes or --concurrency."
        )
        keys["MAX_CONCURRENCY"] = "has neither a RESERVE nor a CELERY_QUEUE", hint
    return keys


def _is_set(key: str, values: Mapping[str, Any]) -> bool:
    """Return whether a setting has a value other than its default."""
    value = values.get(key)
    return bool(value) and value != getattr(QueueConfig(), key.lower(), None)


def _unused(path: str, key: str, reason: str, hint: str) -> CheckMessage:
    message = f"{key} has no effect because {reason}."
    return checks.Warning(message, hint=hint, obj=path, id="vtrr.W009")
