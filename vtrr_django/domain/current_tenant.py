"""The current tenant, which a job gets if it is enqueued without a ``partition_key``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from vtrr_django.domain.values import Key, check_partition_key

_Source = str | Callable[[], Key | None] | None

_current: ContextVar[tuple[_Source, bool]] = ContextVar("vtrr_tenant", default=(None, False))
"""The key or a function that returns it, and whether it applies to ``publish()`` too."""


class _CurrentTenant:
    def __repr__(self) -> str:
        return "<current tenant>"


CURRENT: Any = _CurrentTenant()
"""The default value of ``partition_key`` arguments."""


@contextmanager
def tenant(key: Key | Callable[[], Key | None] | None) -> Iterator[None]:
    """Enqueue jobs for this tenant inside the block, unless they have a ``partition_key``.

    ``key`` can be None for no tenant, or a function that is called whenever the key is needed.

    Raises:
        ValidationError: The key is invalid.
    """
    token = _current.set((key if callable(key) else _checked(key), True))
    try:
        yield
    finally:
        _current.reset(token)


def current_tenant() -> str | None:
    """Return the key from the enclosing :func:`tenant` block or the running job, if any."""
    key = _current.get()[0]
    return _checked(key()) if callable(key) else key


def set_job_tenant(key: str) -> None:
    """Make a job's tenant current. Call this in the job's own copy of the context."""
    _current.set((key or None, False))


def task_tenant(partition_key: Key, hint: str = "") -> Key:
    """Resolve the ``partition_key`` of a task, which must have a tenant."""
    if partition_key is not CURRENT:
        return partition_key
    if (key := current_tenant()) is None:
        raise TypeError(
            "This job has no tenant. Pass partition_key, or enqueue it inside "
            f'"with tenant(...)".{hint}'
        )
    return key


def message_tenant(partition_key: Key) -> Key:
    """Resolve the ``partition_key`` of a message.

    Programs rely on a job's messages having no tenant, so this needs a :func:`tenant` block.
    """
    if partition_key is not CURRENT:
        return partition_key
    return (_current.get()[1] and current_tenant()) or ""


def _checked(key: Key | None) -> str | None:
    return None if key is None else check_partition_key(key, "tenant", required=False) or None
