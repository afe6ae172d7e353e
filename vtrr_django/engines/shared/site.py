"""Identify the default database, which stands for the site.

Its rows are used in a thread with its own connection. The caller may be in an event loop or in a
transaction, may have selected a tenant's role, and must not wait long for a database that hangs.
"""

from __future__ import annotations

import logging
import math
import os
import secrets
import socket
import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections

from vtrr_django.db.store import Store
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import SiteRecord

logger = logging.getLogger("vtrr_django.queue")

WAIT_SECONDS: Final = 3.0

REUSE_SECONDS: Final = 10.0
"""How long a result is used for further calls, such as those of other queues."""

_ID: Final = "id"

_INSTANCE_SQL: Final = {
    "postgresql": (
        "concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), current_database(), "
        "(SELECT relnamespace::regnamespace FROM pg_class WHERE oid = site.tableoid))"
    ),
    # The high bits of UUID_SHORT() are the server's id and the time when it started.
    "mysql": "CONCAT_WS(' ', @@hostname, @@port, UUID_SHORT() >> 24, DATABASE())",
}


class Identity(NamedTuple):
    """``id`` is in every copy of the database. ``instance`` is the same if it is recreated.

    That names a running server and a database on it, so it also changes with a restart.
    ``refusals`` has the names that were given to :func:`set_refused`, at the monotonic ``read_at``.
    """

    id: str
    instance: str
    refusals: frozenset[str]
    read_at: float


@dataclass
class _State:
    known: Identity | None = None
    error: Exception | None = None
    read_at: float = -math.inf
    reader: threading.Thread | None = None


_state = _State()


def address() -> str:
    """Return where the settings say that the database is."""
    given = connections[DEFAULT_DB_ALIAS].settings_dict
    parts = given["HOST"], given["PORT"], given["NAME"], given["OPTIONS"].get("service")
    return " ".join(str(part or "") for part in parts)


def identity() -> Identity | Exception:
    """Return the current identity, or else the last known one, or else why there is none."""
    reader = _state.reader
    if not (reader and reader.is_alive()) and time.monotonic() >= _state.read_at + REUSE_SECONDS:
        may_create = not Store(DEFAULT_DB_ALIAS).in_transaction  # That may have SQLite's lock.
        reader = threading.Thread(target=_update, args=[may_create], name="vtrr-site", daemon=True)
        _state.read_at, _state.error = time.monotonic(), None
        with suppress(RuntimeError):  # Python is exiting.
            reader.start()
            _state.reader = reader
    if reader and reader.is_alive():
        reader.join(max(0.0, _state.read_at + WAIT_SECONDS - time.monotonic()))
    return _state.known or _state.error or StoreUnavailable("It is not answering.")


def set_refused(name: str, refused: bool) -> None:
    """Tell the database's other users whether Redis has refused a queue or an address."""
    known = _state.known
    if known is None or (name in known.refusals) == refused:
        return
    _state.known = known._replace(refusals=known.refusals ^ {name})
    writer = threading.Thread(target=_save, args=[name, refused], name="vtrr-site", daemon=True)
    with suppress(RuntimeError):  # Python is exiting.
        writer.start()
        if not Store(DEFAULT_DB_ALIAS).in_transaction:  # That may have SQLite's lock.
            writer.join(WAIT_SECONDS)


def _save(name: str, refused: bool) -> None:
    store = Store(DEFAULT_DB_ALIAS)
    try:
        with untraced(), repeatable(), closing(store.connection):
            if refused:
                _insert(store, SiteRecord(name=name))
            else:
                store.with_retries(SiteRecord.objects.using(store.alias).filter(name=name).delete)
    except Exception as error:  # noqa: BLE001 - the next check of the queue tries again
        logger.warning("Could not record which site a Redis queue belongs to: %s", error)


def _update(may_create: bool) -> None:
    store = Store(DEFAULT_DB_ALIAS)
    try:
        with untraced(), repeatable(), closing(store.connection):
            _state.known = _read(store) or _create(store, may_create)
    except Exception as error:  # noqa: BLE001 - the caller decides whether it matters
        _state.error = error


def _read(store: Store) -> Identity | None:
    connection = store.connection
    instance = _INSTANCE_SQL.get(connection.vendor, "''")
    sql = f"SELECT site.name, site.value, {instance} FROM {SiteRecord._meta.db_table} site"
    rows = {name: (value, server) for name, value, server in store.read(sql)}
    if _ID not in rows:
        return None
    site_id, server = rows.pop(_ID)
    server = server or _file_instance(connection.settings_dict["NAME"])
    return Identity(site_id, server, frozenset(rows), _state.read_at)


def _file_instance(path: str) -> str:
    return f"{socket.gethostname()} {os.path.realpath(path)}"


def _create(store: Store, may_create: bool) -> Identity | None:
    """Replace the row that the migration has inserted. ``manage.py flush`` deletes that."""
    if not may_create:
        raise StoreUnavailable("Its id will be created outside a transaction.")
    _insert(store, SiteRecord(name=_ID, value=secrets.token_hex(16)))
    return _read(store)


def _insert(store: Store, row: SiteRecord) -> None:
    rows = SiteRecord.objects.using(store.alias)
    store.with_retries(lambda: rows.bulk_create([row], ignore_conflicts=True))
