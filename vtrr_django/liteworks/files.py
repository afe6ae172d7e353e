"""Check, lock and migrate the SQLite files in a data directory."""

from __future__ import annotations

import os
import shlex
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from contextvars import Context
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.db import DatabaseError, connections, transaction
from django.db.migrations.executor import MigrationExecutor

from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, UnknownQueueError
from vtrr_django.routers import APP_LABEL

if sys.platform != "win32":  # Clients of a remote server also import this module.
    import fcntl


def setup_django(**overrides: Any) -> None:
    """Set up Django with only this app, leaving the program's logging alone."""
    settings.configure(
        INSTALLED_APPS=[APP_LABEL],
        LOGGING_CONFIG=None,
        TIME_ZONE="UTC",
        USE_I18N=False,
        **overrides,
    )
    Context().run(django.setup)  # The caller may be a request, whose context no job may inherit.


def check_data_dir(value: object) -> Path:
    """Return the absolute path of a data directory, which need not exist yet."""
    if sys.platform == "win32":
        raise ConfigurationError(
            "Queues in a data directory are not supported on Windows. Use a Django project or WSL."
        )
    if not isinstance(value, str | os.PathLike) or value == "":
        raise ConfigurationError(f"data_dir: Must be a directory path, not {describe(value)}.")
    if "://" in str(value):
        raise ConfigurationError("data_dir: Must be a directory path. Pass a URL as base_url.")
    path = Path(value).expanduser().resolve()
    if os.path.isfile(path):
        raise ConfigurationError(f"data_dir: Must be a directory, but {path} is a file.")
    return path


def check_file(path: Path) -> None:
    """Check, without writing to it, that a file is missing, empty or one of our databases.

    Raises:
        UnknownQueueError: The file belongs to liteworks or another program.
        StoreUnavailable: The file cannot be read.
    """
    if not os.path.exists(path):
        return
    try:
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as connection:
            rows = connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
            tables = {name for (name,) in rows}
    except sqlite3.Error as error:
        raise StoreUnavailable(f"Cannot read {path}: {error}.") from error
    if "jobs" in tables:
        raise UnknownQueueError(
            f"{path} is in liteworks' format and was not changed. Import it into a new data "
            f"directory with: vtrr import {shlex.quote(str(path))} --data-dir NEW_DIR --apply"
        )
    if tables and f"{APP_LABEL}_job" not in tables:
        raise UnknownQueueError(
            f"{path} is not a queue file and was not changed. Move it, or use another queue name."
        )


def database_settings(path: Path) -> dict[str, Any]:
    """Return the ``DATABASES`` entry for a file."""
    return {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": str(path),
        "CONN_MAX_AGE": None,
        "OPTIONS": {
            "transaction_mode": "IMMEDIATE",
            "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;",
        },
    }


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Create a directory, and keep other threads and processes from creating files in it."""
    try:
        directory.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(directory, os.O_RDONLY)
    except OSError as error:
        raise ConfigurationError(f"data_dir: Cannot use {directory}: {error.strerror}.") from error
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # A forked child may have a copy of the descriptor.
        os.close(descriptor)


def migrate(alias: str) -> None:
    """Apply this app's migrations in one transaction, so that a crash leaves no partial schema."""
    connection = connections[alias]
    try:
        executor = MigrationExecutor(connection)
        targets = executor.loader.graph.leaf_nodes(APP_LABEL)
        if executor.migration_plan(targets):
            with connection.constraint_checks_disabled(), transaction.atomic(using=alias):
                executor.migrate(targets)
    except DatabaseError as error:
        path = connection.settings_dict["NAME"]
        raise StoreUnavailable(f"Cannot open {path}: {error}.") from error
