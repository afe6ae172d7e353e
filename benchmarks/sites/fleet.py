"""vtrr-django with many slots and tenants."""

from __future__ import annotations

import logging
import math
import random
import time
from pathlib import Path
from typing import Any

from django.conf import settings
from django.db import connection

from benchmarks.sites import vtrr
from vtrr_django.models import Partition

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


def send_users(count: int, seconds: float) -> list[int]:
    """Enqueue new tenants' jobs. Return the most jobs of one backlog that each is placed behind."""
    end, places = time.monotonic() + seconds, []
    for number in range(count):
        rows = list(Partition.objects.values_list("leased_tag", "virtual_time", "partition_key"))
        current = max(tag for tag, _, _ in rows)
        first = min(tag for _, tag, key in rows if not key.startswith("new"))
        places.append(math.floor(current - first) + 1)
        send_played(f"new {number}", 0)
        time.sleep(max(0, end - time.monotonic()) / (count - number))
    time.sleep(max(0, end - time.monotonic()))
    return places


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
