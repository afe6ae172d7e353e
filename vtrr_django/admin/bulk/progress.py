"""Save the progress of bulk actions.

A ``BulkAction`` row is stored beside the failed jobs that it affects, because the default database
may not have this app's tables.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Final

from django.contrib.admin.models import LogEntry
from django.db import router
from django.forms import model_to_dict

from vtrr_django.admin.bulk import audit_log
from vtrr_django.admin.history_queries import history_database
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.exceptions import OUTAGE_ERRORS
from vtrr_django.models import BulkAction
from vtrr_django.routers import queue_databases

RETENTION: Final = timedelta(days=90)
"""How long an unused row is kept. It must outlast its confirmation, which could recreate it."""


def store_of(run: BulkAction) -> Store:
    """Return the database of an action and its jobs."""
    return Store(history_database(run.selection.get("queue")))


def start(run: BulkAction) -> BulkAction:
    """Save and log a new action. If its key is already saved, return that action instead."""
    store = store_of(run)
    rows = BulkAction.objects.using(store.alias)
    if existing := store.with_retries(rows.filter(key=run.key).first):
        return existing

    def insert(cursor: object) -> BulkAction:
        run.updated_at = from_microseconds(store.now())
        rows.filter(updated_at__lt=run.updated_at - RETENTION).delete()
        rows.bulk_create([run], ignore_conflicts=True)
        return rows.get(key=run.key)

    # The log may be in another database, so it can't share the transaction. It is written
    # first, so that no action can run without an entry.
    Store(router.db_for_write(LogEntry)).transact(lambda cursor: audit_log.create(run))
    try:
        saved = store.transact(insert)
    except OUTAGE_ERRORS:
        # The commit may have succeeded. If this query fails too, the entries have to stay.
        if not store.with_retries(rows.filter(log_entry=run.log_entry).exists):
            audit_log.delete(run)
        raise
    if saved.log_entry != run.log_entry:  # A simultaneous request saved it first.
        audit_log.delete(run)
    return saved


def find(log_entry: int) -> BulkAction:
    """Return the action with a log entry's ID. An outage only matters if it isn't found."""
    outage = None
    for alias in sorted(queue_databases()):
        rows = BulkAction.objects.using(alias).filter(log_entry=log_entry).order_by("updated_at")
        try:
            run = Store(alias).with_retries(rows.last)
        except OUTAGE_ERRORS as error:
            outage = error
            continue
        # If the queue has moved, the cursor has no meaning in its new database.
        if run is not None and store_of(run).alias == alias:
            return run
    if outage is not None:
        raise outage
    raise BulkAction.DoesNotExist


def update(run: BulkAction, change: Callable[[], None]) -> None:
    """Lock and reload ``run``, call ``change()`` to modify it, and save it."""
    store = store_of(run)

    def save(cursor: object) -> None:
        run.refresh_from_db(from_queryset=BulkAction.objects.using(store.alias).select_for_update())
        before = model_to_dict(run)
        change()
        if model_to_dict(run) != before:  # Only real progress may extend the lock.
            run.updated_at = from_microseconds(store.now())
            run.save(using=store.alias)

    store.transact(save)


def reload(run: BulkAction) -> None:
    """Reload ``run`` from its database."""
    store = store_of(run)
    store.with_retries(lambda: run.refresh_from_db(using=store.alias))


def log(run: BulkAction) -> None:
    """Copy the progress to the audit log. Repeat if that may have overwritten newer progress."""
    logged_at = None
    reload(run)
    while logged_at != run.updated_at:
        logged_at = run.updated_at
        audit_log.update(run)
        reload(run)
