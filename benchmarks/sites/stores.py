"""Prepare and inspect the database and the Redis server."""

from __future__ import annotations

import functools
import time
from typing import Any
from urllib.parse import quote

from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, connections


def migrate() -> None:
    for alias in connections:
        call_command("migrate", database=alias, verbosity=0, interactive=False)


def postgres_url() -> str:
    """Return the database's URL, for libraries that don't use Django's connections."""
    at = {name: quote(str(value)) for name, value in settings.DATABASES["default"].items()}
    return "postgresql://{USER}:{PASSWORD}@{HOST}:{PORT}/{NAME}".format(**at)


def _tables() -> list[str]:
    return [model._meta.db_table for model in apps.get_models() if model._meta.managed]


def empty_tables() -> None:
    if not _tables():  # Plain Celery has none.
        return
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            cursor.execute(f"TRUNCATE {', '.join(_tables())} CASCADE")
            return
        verb = "DELETE FROM" if connection.vendor == "sqlite" else "TRUNCATE TABLE"
        for table in _tables():
            cursor.execute(f"{verb} {table}")


def gather_statistics() -> None:
    """Update the query planner's statistics."""
    for database in connections.all():
        with database.cursor() as cursor:
            if database.vendor == "mysql" and _tables():
                cursor.execute(f"ANALYZE TABLE {', '.join(_tables())}")
                cursor.fetchall()
            elif database.vendor == "postgresql":
                cursor.execute("VACUUM ANALYZE")


def hold_snapshot() -> None:
    """Begin a transaction that keeps seeing the database as it is now."""
    connection.set_autocommit(False)
    with connection.cursor() as cursor:
        cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        cursor.execute("SELECT count(*) FROM django_migrations")


def drop_snapshot() -> None:
    connection.rollback()
    connection.set_autocommit(True)


@functools.cache
def redis_client() -> Any:
    import redis  # noqa: PLC0415 - it is optional

    return redis.Redis.from_url(settings.REDIS_URL, socket_timeout=60)


def count_connections() -> int:
    """Return the number of connections to the Redis server or the database. SQLite has 0."""
    if settings.REDIS_URL:
        return len(redis_client().client_list())
    sql = {
        "postgresql": "SELECT count(*) FROM pg_stat_activity "
        "WHERE datname = current_database() AND backend_type = 'client backend'",
        "mysql": "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE()",
    }
    with connection.cursor() as cursor:
        cursor.execute(sql.get(connection.vendor, "SELECT 0"))
        return int(cursor.fetchone()[0])


def longest_redis_command() -> float:
    """Return the seconds of the longest command since the last call, but at least 1 ms."""
    client = redis_client()
    client.config_set("slowlog-log-slower-than", 1000, "slowlog-max-len", 100_000)
    entries = client.slowlog_get(100_000)
    client.slowlog_reset()
    return float(max((entry["duration"] / 1e6 for entry in entries), default=0.001))


def wait_for_empty_broker() -> None:
    """Wait until Celery has received the triggers that will find no job."""
    deadline = time.monotonic() + 120
    while redis_client().llen("celery") and time.monotonic() < deadline:
        time.sleep(0.01)
