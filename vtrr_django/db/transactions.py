"""Run callbacks after the caller's transaction, whether it is atomic or manual.

This uses ``run_on_commit``, Django's private list of a transaction's callbacks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache, partial, wraps
from typing import Any

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.functional import LazyObject

from vtrr_django.db.store import is_manual
from vtrr_django.domain.context.current_tenant import Reentry, when_block_ends

Callback = Callable[[], object]


def allow_on_commit(alias: str | None) -> AbstractContextManager[None]:
    """Return a context in which ``on_commit()`` also works in a manual transaction.

    Django runs those callbacks only if autocommit is enabled again after a commit. Use them for
    work that the next reclaim would also do, and never to store jobs.
    """
    if alias is not None and is_manual(connections[alias]):
        return transaction.atomic(using=alias, savepoint=False)
    return nullcontext()


def after_commit(alias: str | None, callback: Callback) -> None:
    """Run a callback after a database's transaction commits, or now if ``alias`` is None."""
    if alias is None:
        callback()
        return
    if isinstance(callback, partial):  # Django logs this attribute if the callback fails.
        vars(callback).setdefault("__qualname__", getattr(callback.func, "__qualname__", ""))
    with allow_on_commit(alias):
        transaction.on_commit(callback, using=alias, robust=True)


def open_transactions() -> list[str]:
    """Return the aliases on which this thread has a transaction open, other than a test's."""
    return [
        connection.alias
        for connection in connections.all(initialized_only=True)
        if connection.connection is not None
        and not connection.get_autocommit()
        and not any(getattr(one, "_from_testcase", False) for one in connection.atomic_blocks[-1:])
    ]


def after_commit_once(alias: str, name: object, callback: Callback) -> None:
    """Like :func:`after_commit`, but :func:`named_callback` returns it while it is pending."""
    after_commit(alias, callback)
    connection = connections[alias]
    vars(connection).setdefault("vtrr_named", {})[name] = callback, connection.run_on_commit


def named_callback(alias: str, name: object) -> Callback | None:
    """Return the open transaction's callback with this name, if it has one."""
    connection = connections[alias]
    named: dict[object, tuple[Callback, object]] = vars(connection).get("vtrr_named", {})
    if name not in named:
        return None
    callback, entries = named.pop(name)
    # A commit or any rollback replaces the list.
    if entries is connection.run_on_commit or callback in pending_callbacks(connection):
        named[name] = callback, connection.run_on_commit
        return callback
    return None


def pending_callbacks(connection: BaseDatabaseWrapper) -> Iterator[Callback]:
    """Yield the callbacks that no rollback has removed, as they were registered, newest first."""
    for _, callback, _ in reversed(connection.run_on_commit):
        yield callback._wrapped if type(callback) is _TenantCallback else callback


def take_callbacks(connection: BaseDatabaseWrapper) -> list[tuple[Callback, bool]]:
    """Remove the pending callbacks, and return each with its ``robust`` flag."""
    entries, connection.run_on_commit = connection.run_on_commit, []
    return [(callback, robust) for _, callback, robust in entries]


@contextmanager
def separate_callbacks(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Set the pending callbacks aside during a block, and discard those that it leaves."""
    entries, connection.run_on_commit = connection.run_on_commit, []
    try:
        yield
    finally:
        connection.run_on_commit = entries


@contextmanager
def wrapping_callbacks(
    connection: BaseDatabaseWrapper, wrap: Callable[[Callback], Callback]
) -> Iterator[None]:
    """Wrap the callbacks that a block registers."""
    entries = connection.run_on_commit
    count = len(entries)
    yield
    entries[count:] = [(ids, wrap(callback), robust) for ids, callback, robust in entries[count:]]


class _TenantCallback(LazyObject):  # type: ignore[type-arg]
    """Calls a callback as its tenant, and otherwise looks like it to libraries and tests."""

    def __init__(self, callback: Callback, enter: Reentry) -> None:
        vars(self).update(_wrapped=callback, _vtrr_enter=enter)

    def __call__(self) -> object:
        with self._vtrr_enter():
            return self._wrapped()


@cache
def keep_tenants_for_callbacks() -> None:
    """Make a callback that outlasts its ``tenant()`` block run with that block's tenant.

    Only ``on_commit()`` knows which block has registered a callback, because async code may have
    several blocks open for one connection. It is wrapped as late as possible, because libraries
    look for their own callbacks in the list.
    """
    register = BaseDatabaseWrapper.on_commit

    @wraps(register)
    def on_commit(self: BaseDatabaseWrapper, *args: Any, **kwargs: Any) -> None:
        index = len(self.run_on_commit)
        register(self, *args, **kwargs)
        for savepoints, *_ in self.run_on_commit[index:]:
            when_block_ends((self, index), partial(_bind, self, index, savepoints))

    BaseDatabaseWrapper.on_commit = on_commit  # type: ignore[method-assign]


def _bind(connection: BaseDatabaseWrapper, index: int, savepoints: object, enter: Reentry) -> None:
    """Wrap a callback if it is still pending.

    Rolling back a savepoint replaces the list and its tuples. The entries that remain keep their
    index and their own set of savepoints.
    """
    entries = connection.run_on_commit
    for entry in entries[index : index + 1]:
        bound = (entry[0], _TenantCallback(entry[1], enter), entry[2])
        # A cancelled coroutine's thread may be committing meanwhile.
        if entry[0] is savepoints and entries is connection.run_on_commit:
            entries[index] = bound


def disable_callback(connection: BaseDatabaseWrapper, index: int, savepoints: object) -> None:
    """Replace a callback if it is still pending. The others keep their index, for :func:`_bind`."""
    entries = connection.run_on_commit
    if index < len(entries) and entries[index][0] is savepoints:
        entries[index] = (set(entries[index][0]), lambda: None, False)


def record_partition_locks(connection: BaseDatabaseWrapper) -> None:
    """Remember that the open transaction has locked partitions. Django then replaces this list."""
    vars(connection)["vtrr_locks"] = connection.run_on_commit


def has_partition_locks(connection: BaseDatabaseWrapper) -> bool:
    """Return whether an enqueue on another connection could wait for this one's transaction."""
    return vars(connection).get("vtrr_locks") is connection.run_on_commit
