"""Each thread's Django connections to queue files.

They are not listed in ``DATABASES``, so a project's test runner neither blocks nor flushes them.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from weakref import WeakSet

from django.db import connections, router
from django.db.backends.sqlite3.base import DatabaseWrapper

from vtrr_django.domain.forks import at_fork
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable
from vtrr_django.liteworks.files import check_file, database_settings, locked, migrate
from vtrr_django.routers import APP_LABEL, FILE_ALIAS_PREFIX


class _OpenFiles(dict[Path, tuple[DatabaseWrapper, int | None]]):
    """One thread's connections and their files' inodes. They are closed when the thread ends."""

    def __init__(self) -> None:
        self._owner = threading.get_ident()

    def __del__(self) -> None:
        if threading.get_ident() == self._owner:
            self.close()

    def close(self) -> None:
        for connection, _ in self.values():
            # Not connection.close(), which Django forbids while an event loop is running.
            if connection.connection is not None and not connection.in_atomic_block:
                connection.connection.close()
                connection.connection = None


class _Thread(threading.local):
    def __init__(self) -> None:
        self.files = _OpenFiles()


_thread = _Thread()
_migrated: set[Path] = set()
_all: WeakSet[DatabaseWrapper] = WeakSet()
_inherited: list[DatabaseWrapper] = []


def alias_for(path: Path) -> str:
    """Return the database alias that :func:`connect` registers for a file."""
    return f"{FILE_ALIAS_PREFIX}{path}"


def connect(path: Path, before_create: Callable[[], None] | None = None) -> None:
    """Connect this thread to a file, creating and migrating it if needed.

    Call this before each use. SQLite would otherwise keep writing to a file that was deleted.
    """
    alias = alias_for(path)
    if any(connection.alias == alias for connection in _inherited):
        raise ConfigurationError(
            f"Cannot use {path}, because another thread had it open when this process was forked. "
            'Fork before using the queue, or use the "spawn" start method.'
        )
    if path in _thread.files:
        if _thread.files[path][1] == _inode(path):
            return
        _thread.files.pop(path)[0].close()
    with locked(path.parent):
        if _inode(path) is None:
            _migrated.discard(path)
            if before_create is not None:
                before_create()
        _thread.files[path] = _open(path, alias), _inode(path)


def _open(path: Path, alias: str) -> DatabaseWrapper:
    check_file(path)
    if not router.allow_migrate(alias, APP_LABEL):
        raise ConfigurationError(
            f"A database router prevents creating tables in {path}. Allow migrations on aliases "
            f"that start with {FILE_ALIAS_PREFIX!r}."
        )
    settings = connections.configure_settings({"default": database_settings(path)})["default"]
    connection = connections[alias] = DatabaseWrapper(settings, alias)
    _all.add(connection)
    if path not in _migrated:
        migrate(alias)
        _migrated.add(path)
    return connection


def _inode(path: Path) -> int | None:
    try:
        return path.stat().st_ino
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StoreUnavailable(f"Cannot read {path}: {error.strerror}.") from error


def _close_before_fork() -> None:
    _thread.files.close()


def _record_inherited() -> None:
    _inherited.extend(connection for connection in _all if connection.connection is not None)


# A child inherits SQLite's record of a file's locks but not the locks, so its writes could be lost.
at_fork(before=_close_before_fork, after_in_child=_record_inherited)
