"""Temporary databases on the servers that ``tests/services.py`` configures."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests import own_redis, services

KINDS = ("sqlite", "postgres", "mariadb", "redis")

# Both sides of every comparison use these production settings.
_SQLITE: dict[str, Any] = {
    "ENGINE": "django.db.backends.sqlite3",
    "OPTIONS": {
        "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;",
        "transaction_mode": "IMMEDIATE",
        "timeout": 20,
    },
}


def why_missing(kind: str) -> str | None:
    """Return why this kind of database is unavailable, or None."""
    if kind == "redis":
        return _why_no_redis()
    return None if kind == "sqlite" else services.why_missing(kind)


def _why_no_redis() -> str | None:
    for module in ("redis", "celery"):
        if importlib.util.find_spec(module) is None:
            return f"{module} is not installed; pip install --group dev"
    if shutil.which(own_redis.PROGRAM) is None:
        return f"{own_redis.PROGRAM} is not on the PATH"
    return None


@contextlib.contextmanager
def redis_server() -> Iterator[str]:
    """Start a private Redis server without persistence, and yield its URL."""
    server = own_redis.OwnRedis()
    try:
        yield server.url()
    finally:
        server.close()


class Databases:
    """Creates temporary databases. All use persistent connections."""

    def __init__(self) -> None:
        self._folder = Path(tempfile.mkdtemp(prefix="vtrr-bench-"))
        self._made: list[tuple[str, str]] = []

    def new(self, kind: str) -> dict[str, Any]:
        """Create a database and return its settings. Redis gets SQLite for its history."""
        kind = "sqlite" if kind == "redis" else kind
        name = f"vtrr_bench_{os.getpid()}_{len(self._made)}"
        self._made.append((kind, name))
        if kind == "sqlite":
            return _SQLITE | {"NAME": str(self._folder / f"{name}.sqlite3"), "CONN_MAX_AGE": None}
        charset = " CHARACTER SET utf8mb4" if kind == "mariadb" else ""
        _run_on_server(kind, f"CREATE DATABASE {name}{charset}")
        return services.SERVICES[kind].settings() | {"NAME": name, "CONN_MAX_AGE": None}

    def drop_all(self) -> None:
        """Drop everything that :meth:`new` made."""
        shutil.rmtree(self._folder, ignore_errors=True)
        for kind, name in self._made:
            if kind != "sqlite":
                force = " WITH (FORCE)" if kind == "postgres" else ""
                with contextlib.suppress(Exception):  # Drop the others anyway.
                    _run_on_server(kind, f"DROP DATABASE IF EXISTS {name}{force}")


@contextlib.contextmanager
def databases() -> Iterator[Databases]:
    """Yield a :class:`Databases` and drop its databases afterward."""
    made = Databases()
    try:
        yield made
    finally:
        made.drop_all()


def _run_on_server(kind: str, sql: str) -> None:
    at = services.SERVICES[kind].settings()
    if kind == "postgres":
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
