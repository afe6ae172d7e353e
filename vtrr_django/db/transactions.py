"""Run callbacks after the caller's transaction, whether it is atomic or manual."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db.store import is_manual


def allow_on_commit(alias: str | None) -> AbstractContextManager[None]:
    """Return a context in which ``on_commit()`` also works in a manual transaction.

    Django runs those callbacks only if autocommit is enabled again after a commit. Use them for
    work that the next reclaim would also do, and never to store jobs.
    """
    if alias is not None and is_manual(connections[alias]):
        return transaction.atomic(using=alias, savepoint=False)
    return nullcontext()


def after_commit(alias: str | None, callback: Callable[[], object]) -> None:
    """Run a callback after a database's transaction commits, or now if ``alias`` is None."""
    if alias is None:
        callback()
        return
    with allow_on_commit(alias):
        transaction.on_commit(callback, using=alias, robust=True)


def record_partition_locks(connection: BaseDatabaseWrapper) -> None:
    """Remember that the open transaction has locked partitions. Django then replaces this list."""
    vars(connection)["vtrr_locks"] = connection.run_on_commit


def has_partition_locks(connection: BaseDatabaseWrapper) -> bool:
    """Return whether an enqueue on another connection could wait for this one's transaction."""
    return vars(connection).get("vtrr_locks") is connection.run_on_commit
