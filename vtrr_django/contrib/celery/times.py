"""The ``eta`` and ``expires`` of a Celery message that is being sent."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from celery.utils.time import maybe_iso8601

from vtrr_django.db.times import assume_time_zone


def add_time_zones(options: dict[str, Any]) -> None:
    """Without ``USE_TZ``, make a call's naive times aware, because Celery would assume UTC."""
    for name in ("eta", "expires"):
        given = options.get(name)
        value = maybe_iso8601(given) if isinstance(given, str) else given
        if isinstance(value, datetime) and (aware := assume_time_zone(value)) is not value:
            options[name] = aware
