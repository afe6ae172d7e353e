"""Replay protection. Used nonces are stored in the database, so all server processes see them."""

from __future__ import annotations

import itertools
import logging
from typing import Final

from django.db import DEFAULT_DB_ALIAS

from vtrr_django.conf import DEFAULT_QUEUE, get_settings
from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.store import SHORT_TIMEOUT, Store, lock_timeout
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.http.signature import WINDOW
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import Nonce

logger = logging.getLogger("vtrr_django.api")

TABLE: Final = Nonce._meta.db_table

RETENTION_SECONDS: Final = 3 * WINDOW
"""A timestamp is accepted for two windows. The third allows for clock skew between servers."""

PRUNE_EVERY: Final = 100
PRUNE_CHUNK: Final = 1000
"""The chunk is larger than the interval, so pruning keeps up with any request rate."""

_MICROSECONDS = 1_000_000

_used = itertools.count()


def use(nonce: str) -> bool:
    """Record a nonce and return whether it was unused. Of concurrent calls, one returns True."""
    store = _store()
    dialect = store.dialect
    # This autocommits. A concurrent insert of the same nonce waits for it and is then ignored.
    inserted = store.write(
        f"{dialect.insert_new} {TABLE} (nonce, seen_at) VALUES (%s, {dialect.clock})"
        f"{dialect.ignore_conflict.format(key='nonce')}",
        [nonce, *dialect.clock_params()],
    )
    # The first request prunes too, in case the process is short-lived.
    if next(_used) % PRUNE_EVERY == 0:
        try:
            with lock_timeout(SHORT_TIMEOUT):
                store.transact(_delete_expired, durable=False)
        except StoreUnavailable as error:
            logger.warning("Could not delete expired nonces: %s", error)
    return inserted == 1


def _store() -> Store:
    """Return the database of the default (or first) queue, which holds the nonces of all queues.

    The "default" database may not have this app's tables.
    """
    if get_settings().standalone:
        return Store(DEFAULT_DB_ALIAS)  # Its queues are created on demand, so there may be none.
    queues = get_settings().queues
    config = queues.get(DEFAULT_QUEUE) or next(iter(queues.values()))
    return Store(config.database)


def _delete_expired(cursor: Cursor) -> None:
    cutoff = cursor.now() - RETENTION_SECONDS * _MICROSECONDS
    # Select first, without locks, because a range DELETE can block on adjacent rows.
    rows = cursor.rows(
        f"SELECT nonce FROM {TABLE} WHERE seen_at < %s ORDER BY seen_at LIMIT %s",
        [cutoff, PRUNE_CHUNK],
    )
    nonces = [row[0] for row in rows]
    for chunk in chunked(nonces, MAX_KEYS):
        cursor.delete(TABLE, "nonce", chunk)
