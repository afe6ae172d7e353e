"""Checks for the queues' databases and routers."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from django.core import checks
from django.core.checks import CheckMessage, Error
from django.db import connections, router

from vtrr_django.checks.utils import configured_queues, queue_path, without_repeats
from vtrr_django.execution.connections import schemas
from vtrr_django.models import Job
from vtrr_django.routers import VTRRRouter, queue_databases

OLDEST_SQLITE = (3, 35)
OLDEST_MARIADB = (10, 6)
OLDEST_MYSQL = (8, 0, 17)  # This version added the utf8mb4_0900_bin collation.

_VENDORS = ("mysql", "postgresql", "sqlite")
_ROUTER = f"{VTRRRouter.__module__}.{VTRRRouter.__qualname__}"
_PRAGMAS = "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;"
_SETS_WAL = re.compile(r"journal_mode\s*=\s*['\"]?wal\b", re.IGNORECASE)
_BUSY_SECONDS = 1


@without_repeats
def check_databases(**kwargs: Any) -> Iterator[CheckMessage]:
    """E002, E005 to E007, W001: A database's settings are unsuitable. No server is queried."""
    known: dict[str, None] = {}
    for name, config in configured_queues():
        if config.database in connections:
            known[config.database] = None
        else:
            yield Error(
                f"The database {config.database!r} is not in DATABASES.",
                hint=f"Use one of these aliases: {', '.join(map(repr, sorted(connections)))}.",
                obj=queue_path(name, "DATABASE"),
                id="vtrr.E002",
            )
    for alias in known:
        yield from _check_database(alias)


def _check_database(alias: str) -> Iterator[CheckMessage]:
    connection = connections[alias]
    if connection.vendor not in _VENDORS:
        yield Error(
            f"Queues do not support the {connection.vendor!r} database backend.",
            hint="Set the queue's DATABASE to a SQLite, PostgreSQL, MariaDB or MySQL database.",
            obj=_database_path(alias),
            id="vtrr.E005",
        )
    if not connection.settings_dict["AUTOCOMMIT"]:
        yield Error(
            "AUTOCOMMIT is off, so a worker's changes would never be committed.",
            hint="Remove 'AUTOCOMMIT': False, or set the queue's DATABASE to another alias.",
            obj=_database_path(alias, "AUTOCOMMIT"),
            id="vtrr.E006",
        )
    if connection.vendor == "sqlite":
        yield from _check_sqlite(alias, connection)


def _check_sqlite(alias: str, connection: Any) -> Iterator[CheckMessage]:
    database = connection.settings_dict
    version = connection.get_database_version()  # This doesn't open a connection.
    if version < OLDEST_SQLITE:
        yield Error(
            f"Queues require SQLite {_dotted(OLDEST_SQLITE)} or later, but Python uses SQLite "
            f"{_dotted(version)}.",
            hint="Use a Python build with a newer SQLite, or use another database.",
            obj=_database_path(alias),
            id="vtrr.E007",
        )
    missing = _missing_sqlite_options(database, connection.Database)
    if missing:
        yield checks.Warning(
            "SQLite is not configured for concurrent access. Workers and web requests may fail "
            "with 'database is locked'.",
            hint=_sqlite_hint(alias, missing, has_options=bool(database["OPTIONS"])),
            obj=_database_path(alias, "OPTIONS"),
            id="vtrr.W001",
        )


def _sqlite_hint(alias: str, missing: Mapping[str, str], *, has_options: bool) -> str:
    """Return a hint with code to paste that keeps the existing options."""
    operator = "|=" if has_options else "="
    options = json.dumps(missing, indent=4, ensure_ascii=False)
    return (
        "Add this to your settings, below DATABASES:\n\n"
        f'DATABASES["{alias}"]["OPTIONS"] {operator} {options}\n'
    )


def _missing_sqlite_options(database: Mapping[str, Any], driver: Any) -> dict[str, str]:
    name, options = str(database["NAME"]), database["OPTIONS"]
    if name == ":memory:" or "mode=memory" in name:
        return {}  # No other process can use an in-memory database.
    missing = {}
    commands = str(options.get("init_command") or "")
    if not _SETS_WAL.search(commands) and not _is_wal(Path(name), driver):
        missing["init_command"] = f"{_PRAGMAS} {commands}".strip()
    if str(options.get("transaction_mode")).upper() not in {"IMMEDIATE", "EXCLUSIVE"}:
        missing["transaction_mode"] = "IMMEDIATE"
    return missing


def _is_wal(path: Path, driver: Any) -> bool:
    """Return whether a file exists and is already in WAL mode.

    Only the backend's own copy of SQLite may open the file. Closing any other descriptor drops the
    process's locks, and its open connections then lose commits.
    """
    try:
        uri = f"{path.absolute().as_uri()}?mode=rw"
        with closing(driver.connect(uri, uri=True, timeout=_BUSY_SECONDS)) as connection:
            return bool(connection.execute("PRAGMA journal_mode").fetchone()[0] == "wal")
    except (driver.Error, OSError, ValueError):
        return False


def check_database_versions(
    *, databases: Sequence[str] | None = None, **kwargs: Any
) -> Iterator[CheckMessage]:
    """E008: The MariaDB or MySQL server is too old."""
    used = {config.database for _, config in configured_queues()}
    for alias in databases or ():
        if alias not in used or connections[alias].vendor != "mysql":
            continue
        connection: Any = connections[alias]
        mariadb = connection.mysql_is_mariadb
        title, oldest = ("MariaDB", OLDEST_MARIADB) if mariadb else ("MySQL", OLDEST_MYSQL)
        if connection.mysql_version < oldest:
            yield Error(
                f"Queues require {title} {_dotted(oldest)} or later, but the server runs "
                f"{title} {_dotted(connection.mysql_version)}.",
                hint="Upgrade the server, or set the queue's DATABASE to another alias.",
                obj=_database_path(alias),
                id="vtrr.E008",
            )


def check_router(**kwargs: Any) -> Iterator[CheckMessage]:
    """E011: A router prevents the tables from being created. W006: VTRRRouter is missing."""
    if not configured_queues():
        return
    used = queue_databases() & set(connections)
    for alias in sorted(used):
        with schemas.in_public(alias):
            is_allowed = router.allow_migrate_model(alias, Job)
        if not is_allowed:
            yield Error(
                f"A queue uses database {alias!r}, but DATABASE_ROUTERS prevents the vtrr_django "
                "tables from being created there.",
                hint=_router_hint(alias),
                obj="settings.DATABASE_ROUTERS",
                id="vtrr.E011",
            )
    routed_to = router.db_for_read(Job)
    if used and routed_to not in used and not _is_routed():
        yield checks.Warning(
            f"The vtrr_django models are routed to database {routed_to!r}, but the queues use "
            f"{', '.join(map(repr, sorted(used)))}.",
            hint=(
                f"Add DATABASE_ROUTERS = [{_ROUTER!r}] to your settings, then run "
                + " and ".join(f'"manage.py migrate --database={alias}"' for alias in sorted(used))
                + "."
            ),
            obj="settings.DATABASE_ROUTERS",
            id="vtrr.W006",
        )


def _router_hint(alias: str) -> str:
    if schemas.is_used() and alias == schemas.database():
        return "List vtrr_django in SHARED_APPS, and check that your other routers allow it."
    return f"Put {_ROUTER!r} first in DATABASE_ROUTERS."


def _is_routed() -> bool:
    return any(isinstance(item, VTRRRouter) for item in router.routers)


def _database_path(alias: str, *keys: str) -> str:
    return f"settings.DATABASES[{alias!r}]" + "".join(f"[{key!r}]" for key in keys)


def _dotted(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))
