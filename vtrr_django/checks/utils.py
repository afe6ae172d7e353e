"""Helpers shared by the system checks."""

from __future__ import annotations

from vtrr_django import conf
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import ConfigurationError


def configured_queues() -> list[tuple[str, QueueConfig]]:
    """Return the configured queues, or none if the settings are invalid, which E001 reports."""
    try:
        return list(conf.get_settings().queues.items())
    except ConfigurationError:
        return []


def queue_path(queue: str, key: str) -> str:
    """Return the path of a queue's setting."""
    return f"settings.VTRR['QUEUES'][{queue!r}][{key!r}]"
