"""The current tenant, which a job gets if it is enqueued without a ``partition_key``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple, Protocol

from vtrr_django.domain.values import Key, check_partition_key

Reentry = Callable[[], AbstractContextManager[None]]
"""Returns a context in which new jobs get the same tenant as at some earlier point."""


class Switches(Protocol):
    """Another library's tenant switching. The innermost switch or ``tenant()`` block applies."""

    def mark(self) -> Any:
        """Return the library's state when a ``tenant()`` block or job starts, to compare later."""

    def has_switched(self, mark: Any) -> bool:
        """Return whether the library has switched since ``mark``, which is None outside a block."""

    def tenant(self, key: str | None) -> str | None:
        """Return new jobs' tenant after a switch, given the ``tenant()`` block's or job's key."""


class _Block(NamedTuple):
    """A ``tenant()`` block or a job. A block is entered again for each of its late callbacks.

    Attributes:
        mark: Another library's state when the block was entered.
        on_exit: The functions to call when it ends. A job has None.
        origin: In a callback, that library's state when the callback was registered.
        had_switched: In a callback, whether that library had switched tenants by then.
    """

    key: str | Callable[[], Key | None] | None = None
    mark: Any = None
    on_exit: dict[object, Callable[[], None]] | None = None
    origin: Any = None
    had_switched: bool = False


_OUTSIDE = _Block()
_current: ContextVar[_Block] = ContextVar("vtrr_tenant", default=_OUTSIDE)
_switches: Switches | None = None


class _CurrentTenant:
    def __repr__(self) -> str:
        return "<current tenant>"


CURRENT: Any = _CurrentTenant()
"""The default value of ``partition_key`` arguments."""


@contextmanager
def tenant(key: Key | Callable[[], Key | None] | None) -> Iterator[None]:
    """Enqueue jobs for this tenant inside the block, unless they have a ``partition_key``.

    ``key`` can be None for no tenant, or a function that is called whenever the key is needed.
    The ``on_commit()`` callbacks that the block registers have its tenant too.

    Raises:
        ValidationError: The key is invalid.
    """
    yield from _run_block(key if callable(key) else _checked(key))


def _run_block(key: Any, origin: Any = None, had_switched: bool = False) -> Iterator[None]:
    on_exit: dict[object, Callable[[], None]] = {}
    token = _current.set(_Block(key, _mark(), on_exit, origin, had_switched))
    try:
        yield
    finally:
        while on_exit:
            on_exit.popitem()[1]()
        _current.reset(token)


def when_block_ends(name: object, call: Callable[[Reentry], None]) -> None:
    """Once the enclosing ``tenant()`` block ends, call a function with a way to return here.

    This replaces an earlier function of that name, and does nothing outside a block.
    """
    if (block := _current.get()).on_exit is not None:
        reentry = partial(_reenter, block.key, callback_origin() or _mark(), has_switched())
        block.on_exit[name] = partial(call, reentry)


_reenter = contextmanager(_run_block)


def callback_origin() -> Any:
    """Return a library's tenant from when this callback was registered, unless it has switched."""
    block = _current.get()
    return None if _switches is None or _switches.has_switched(block.mark) else block.origin


def current_tenant() -> str | None:
    """Return the key from the enclosing :func:`tenant` block or the running job, if any."""
    key = _current.get().key
    return _checked(key()) if callable(key) else key


def new_job_tenant() -> str | None:
    """Return the tenant for a job that is enqueued here without a ``partition_key``."""
    key = current_tenant()
    return _switches.tenant(key) if _switches is not None and has_switched() else key


def has_switched() -> bool:
    """Return whether a library has switched tenants since the ``tenant()`` block or job began."""
    block = _current.get()
    return block.had_switched or (_switches is not None and _switches.has_switched(block.mark))


def follow(switches: Switches) -> None:
    """Let another library's switches decide the tenant of new jobs."""
    global _switches  # noqa: PLW0603 - set once, when the apps are ready
    _switches = switches


def restart_block() -> None:
    """Make the ``tenant()`` block override the tenant switches that a library has made so far."""
    _current.set(_current.get()._replace(mark=_mark()))


def set_job_tenant(key: str) -> None:
    """Make a job's tenant current. Call this in the job's own copy of the context."""
    _current.set(_Block(key or None, _mark()))


def task_tenant(partition_key: Key, hint: str = "") -> Key:
    """Return the given key or the current tenant, or raise TypeError with ``hint`` appended."""
    if partition_key is not CURRENT:
        return partition_key
    if (key := new_job_tenant()) is None:
        raise TypeError(
            "This job has no tenant. Pass partition_key, or enqueue it inside "
            f'"with tenant(...)".{hint}'
        )
    return key


def message_tenant(partition_key: Key) -> Key:
    """Return the given key or the current tenant. Unlike a task, a message may have none."""
    return (new_job_tenant() or "") if partition_key is CURRENT else partition_key


def _mark() -> Any:
    return None if _switches is None else _switches.mark()


def _checked(key: Key | None) -> str | None:
    return None if key is None else check_partition_key(key, "tenant", required=False) or None
