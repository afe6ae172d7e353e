"""vtrr-django with many slots and tenants."""

from __future__ import annotations

import logging
import random
from pathlib import Path
from typing import Any

from django.conf import settings
from django.db import connection

from benchmarks.sites import vtrr

queue, clear, send_played = vtrr.queue, vtrr.clear, vtrr.send_played

_DEADLOCKS = {
    "postgresql": "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()",
    "mysql": "SELECT count FROM information_schema.innodb_metrics WHERE name = 'lock_deadlocks'",
}


def send_backlogs(tenants: int, jobs: int, seconds: float) -> None:
    """Give each tenant jobs that take ``seconds`` on average, so that they don't end together."""
    dice = random.Random(1)
    for key in map(str, range(tenants)):
        lengths = [seconds * dice.uniform(0.5, 1.5) for _ in range(jobs)]
        vtrr.played.queue(key, [{"args": [key, 0, length]} for length in lengths])


def count_deadlocks() -> int:
    if connection.vendor not in _DEADLOCKS:
        return 0
    with connection.cursor() as cursor:
        cursor.execute(_DEADLOCKS[connection.vendor])
        return int(cursor.fetchone()[0])


def work(**options: Any) -> None:
    handler = logging.FileHandler(Path(settings.LOGS, "warnings"))
    handler.setLevel(logging.WARNING)
    logging.getLogger("vtrr_django").addHandler(handler)
    vtrr.work(**options)
