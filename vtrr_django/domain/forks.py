"""Portable fork handlers, and files to share with child processes."""

from __future__ import annotations

import os
import tempfile
import threading
from collections.abc import Callable
from weakref import WeakSet


def at_fork(**calls: Callable[[], object]) -> None:
    """Call :func:`os.register_at_fork`, except on platforms that can't fork, such as Windows."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**calls)


def anonymous_file(label: str) -> int:
    """Return a new file's descriptor. Prefer memory, because a container may be read-only."""
    if hasattr(os, "memfd_create"):  # Neither macOS nor conda's builds for Linux have it.
        return os.memfd_create(label)
    file, path = tempfile.mkstemp(prefix=label)
    os.unlink(path)
    return file


_locks: WeakSet[threading.Lock] = WeakSet()


def fork_safe_lock() -> threading.Lock:
    """Return a lock that is free in a forked process, even if another thread was holding it."""
    _locks.add(lock := threading.Lock())
    return lock


def _release_locks() -> None:
    for lock in list(_locks):
        if lock.locked():
            lock.release()


at_fork(after_in_child=_release_locks)
