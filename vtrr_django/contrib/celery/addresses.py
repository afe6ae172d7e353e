"""Refuse Celery's URLs if its errors about them would repeat part of a password."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from kombu.connection import Connection

from vtrr_django.domain.passwords import MALFORMED, is_malformed
from vtrr_django.exceptions import ConfigurationError

_STANDARD_SCHEMES: Final = ("amqp", "pyamqp", "redis", "sentinel", "sqs")
"""The prefixes of standard URLs. Other transports, such as Azure's, have their own syntax."""


def check_addresses(app: Any) -> None:
    """Raise ConfigurationError if the URL of the broker or the result backend is malformed."""
    broker, backend = _joined(app.conf.broker_write_url), _joined(app.conf.result_backend)
    if not _is_valid_broker(broker):
        raise ConfigurationError(f"Celery's broker URL: {MALFORMED}")
    if not _is_valid(backend):
        raise ConfigurationError(f"Celery's result backend: {MALFORMED}")


def _joined(setting: object) -> str:
    """Return a URL, or several for failover, in the form that Celery splits at semicolons."""
    return ";".join(map(str, setting)) if isinstance(setting, list | tuple) else str(setting or "")


@lru_cache(maxsize=16)
def _is_valid(urls: str) -> bool:
    is_standard = urls.lower().startswith(_STANDARD_SCHEMES) or "://" not in urls
    return not (is_standard and any(map(is_malformed, urls.split(";"))))


@lru_cache(maxsize=16)
def _is_valid_broker(urls: str) -> bool:
    if not _is_valid(urls):
        return False
    try:
        Connection(urls)  # This only parses them.
    except (TypeError, ValueError):
        return False
    return True
