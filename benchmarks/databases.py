"""Temporary databases on the servers that ``tests/services.py`` configures."""

from __future__ import annotations

import contextlib
import importlib.util
import secrets
import shutil
import tempfile
from collections.abc import Iterator
from typing import Any

from tests import own_redis, services

SQL_STORES = ("sqlite", "postgres", "mariadb")
STORES = (*SQL_STORES, "redis")

# Both sides of every comparison use these production settings.
_SQLITE: dict[str, Any] = {
    "ENGINE": "django.db.backends.sqlite3",
    "OPTIONS": {
        "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;",
        "transaction_mode": "IMMEDIATE",
        "timeout": 20,
    },
}


def why_missing(store: str) -> str | None:
    """Return why a store is unavailable, or None."""
    if store == "redis":
        return _why_no_redis()
    return None if store == "sqlite" else services.why_missing(store)


def _why_no_redis() -> str | None:
    for module in ("redis", "celery"):
        if importlib.util.find_spec(module) is None:
            return f"{module} is not installed; pip install --group dev"
    if shutil.which(own_redis.PROGRAM) is None:
        return f"{own_redis.PROGRAM} is not on the PATH"
    return None


def redis_server() -> contextlib.closing[own_redis.OwnRedis]:
    """Start a private Redis server without persistence."""
    return contextlib.closing(own_redis.OwnRedis())


@contextlib.contextmanager
def create(store: str, server: dict[str, Any] | None = None) -> Iterator[dict[str, Any]]:
    """Create a temporary database and yield its settings. Redis gets SQLite for its history.

    ``server`` has the settings of a server to use instead of the configured one.
    """
    if store in ("sqlite", "redis"):
        with tempfile.TemporaryDirectory(prefix="vtrr-bench-") as folder:
            yield _SQLITE | {"NAME": f"{folder}/db.sqlite3", "CONN_MAX_AGE": None}
        return
    name = f"vtrr_bench_{secrets.token_hex(4)}"
    charset = " CHARACTER SET utf8mb4" if store == "mariadb" else ""
    server = server or services.SERVICES[store].settings()
    _run_on_server(store, server, f"CREATE DATABASE {name}{charset}")
    try:
        yield server | {"NAME": name, "CONN_MAX_AGE": None}
    finally:
        force = " WITH (FORCE)" if store == "postgres" else ""
        _run_on_server(store, server, f"DROP DATABASE {name}{force}")


def _run_on_server(store: str, at: dict[str, Any], sql: str) -> None:
    if store == "postgres":
        import psycopg  # noqa: PLC0415 - the driver is optional

        connection = psycopg.connect(
            host=at["HOST"],
            port=at["PORT"],
            user=at["USER"],
            password=at["PASSWORD"] or None,
            dbname=at["NAME"],
            autocommit=True,
        )
    else:
        services.install_mysql_driver()
        import MySQLdb  # noqa: PLC0415 - likewise

        connection = MySQLdb.connect(
            host=at["HOST"], port=at["PORT"], user=at["USER"], password=at["PASSWORD"]
        )
    with contextlib.closing(connection), contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(sql)
