"""Helpers shared by the system checks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any

from django.core.checks import CheckMessage

from vtrr_django import conf
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import ConfigurationError

Check = Callable[..., Iterator[CheckMessage]]


def configured_queues() -> list[tuple[str, QueueConfig]]:
    """Return the configured queues, or none if the settings are invalid, which E001 reports."""
    try:
        return list(conf.get_settings().queues.items())
    except ConfigurationError:
        return []


def queue_path(queue: str, key: str) -> str:
    """Return where a configured queue's setting is written, which may be beside ``QUEUES``."""
    return f"settings.{conf.get_config(queue).path(queue, key)}"


def without_repeats(check: Check) -> Check:
    """Report a message once, although each queue that inherits a setting produces it."""

    @wraps(check)
    def run(**kwargs: Any) -> Iterator[CheckMessage]:
        return iter({(one.id, one.obj, one.msg): one for one in check(**kwargs)}.values())

    return run
