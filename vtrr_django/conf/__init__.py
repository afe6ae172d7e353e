"""The parsed ``settings.VTRR``, which is cached until the setting changes."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Any

from django.conf import settings
from django.core.signals import setting_changed

from vtrr_django.conf.errors import did_you_mean
from vtrr_django.conf.keys import IMPORTING_KEYS
from vtrr_django.conf.parsers import ENGINES
from vtrr_django.conf.parsing import (
    DEFAULT_QUEUE,
    HeldQueues,
    Settings,
    check_dictionary,
    parse,
    queue_entries,
)
from vtrr_django.conf.task_backends import declared_queues, fair_backends
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import UnknownQueueError

__all__ = ["DEFAULT_QUEUE", "ENGINES", "Settings", "get_config", "get_settings", "parse"]

QueueSource = Callable[[Mapping[str, QueueConfig]], HeldQueues]

_cache: list[Settings] = []
_declared_cache: list[Settings] = []
_queue_sources: list[QueueSource] = []


def get_settings() -> Settings:
    """Return the parsed settings.

    Raises:
        ConfigurationError: ``settings.VTRR`` is invalid.
    """
    # Threads that parse at the same time must get one object, because engines are compared by it.
    # A result that setting_changed has outdated goes to a list that is no longer used.
    cache = _cache
    if not cache:
        cache.append(_parse_current(_current(), _queue_sources))
    return cache[0]


def declared_settings() -> Settings:
    """Return the settings for declaring tasks. The values of ``IMPORTING_KEYS`` may be missing.

    This imports none of the project's modules, which may themselves import the task.

    Raises:
        ConfigurationError: Another value in ``settings.VTRR`` is invalid.
    """
    cache = _cache or _declared_cache
    if not cache:
        if not isinstance(value := _current(), Mapping):
            return get_settings()
        entries = {name: _without_imports(one) for name, one in queue_entries(value).items()}
        # A source loads Celery's settings, which is only needed to exempt its queues from this key.
        sources = _queue_sources if "CELERY_QUEUE" in value else []
        cache.append(_parse_current(_without_imports(value) | {"QUEUES": entries}, sources))
    return cache[0]


def _without_imports(value: Any) -> Any:
    if not isinstance(value, Mapping):
        return value
    return {key: one for key, one in value.items() if key not in IMPORTING_KEYS}


def get_config(name: str) -> QueueConfig:
    """Return the configuration of one queue.

    Raises:
        UnknownQueueError: The queue is not configured.
        ConfigurationError: ``settings.VTRR`` is invalid.
    """
    queues = get_settings().queues
    try:
        return queues[name]
    except KeyError:
        raise unknown_queue(name, queues) from None


def unknown_queue(name: str, known: Collection[str]) -> UnknownQueueError:
    """Return the error for a name that is not among the known queues."""
    return UnknownQueueError(
        f"Queue {name!r} is not configured.{did_you_mean(name, known)} Add it to "
        f"VTRR['QUEUES'] or use a configured queue: {', '.join(sorted(known))}."
    )


def queue_names(value: Any) -> list[Any]:
    """Return the names of the queues in ``settings.VTRR``, without parsing their settings.

    Raises:
        ConfigurationError: ``VTRR`` or its ``QUEUES`` is not a valid dictionary.
    """
    return list(queue_entries(_with_task_queues(check_dictionary(value))))


def hold_queues(source: QueueSource) -> None:
    """Add a function that is given the queues in the settings, and returns ``make_fair()``'s.

    Those don't inherit ``CELERY_QUEUE``, and are created if they have no entry.
    """
    if source not in _queue_sources:
        _queue_sources.append(source)
    _forget(setting="VTRR")


def held_configs(held: HeldQueues) -> dict[str, QueueConfig]:
    """Return the configurations that these queues would have if ``make_fair()`` used them."""
    queues = parse(_current(), held).queues
    return {name: queues[name] for name in held}


def _current() -> Any:
    return _with_task_queues(getattr(settings, "VTRR", {}))


def _parse_current(value: Any, sources: list[QueueSource]) -> Settings:
    if isinstance(value, Settings):
        return value
    parsed = parse(value)
    if held := {name: like for source in sources for name, like in source(parsed.queues).items()}:
        parsed = parse(value, held)
    return replace(parsed, django_tasks=bool(fair_backends()))


def _with_task_queues(value: Any) -> Any:
    """Unless ``VTRR`` lists its queues, create those that ``settings.TASKS`` names."""
    if not isinstance(value, Mapping) or "QUEUES" in value:
        return value
    names = [name for params in fair_backends() for name in declared_queues(params) or ()]
    return {**value, "QUEUES": {name: {} for name in (DEFAULT_QUEUE, *names)}}


def _forget(*, setting: str, **kwargs: Any) -> None:
    global _cache, _declared_cache  # See get_settings().
    if setting in ("VTRR", "TASKS"):
        _cache, _declared_cache = [], []


setting_changed.connect(_forget, dispatch_uid="vtrr_django.conf")
