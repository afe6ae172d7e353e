"""Support for django-multitenant: an async task keeps the tenant of its job's thread.

The library's tenant is thread-local by default, but a coroutine runs in its event loop's thread,
where querysets would have no filter. During an async task, a context variable holds the tenant
instead. ``TENANT_USE_ASGIREF`` is not enough, because asgiref's storage doesn't reach
``asyncio.to_thread()``. A default for it would also depend on the order of imports, and change the
project's views.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from django.conf import settings

from vtrr_django.exceptions import ConfigurationError

T = TypeVar("T")

_OUTSIDE_TASK: Final = object()

_tenant: ContextVar[object] = ContextVar("vtrr_multitenant", default=_OUTSIDE_TASK)


class _TenantStorage:
    """Replaces the library's storage, and still uses that outside async tasks."""

    def __init__(self, original: Any) -> None:
        self._original = original

    @property
    def tenant(self) -> object:
        tenant = _tenant.get()
        return self._original.tenant if tenant is _OUTSIDE_TASK else tenant

    @tenant.setter
    def tenant(self, tenant: object) -> None:
        if _tenant.get() is _OUTSIDE_TASK:
            self._original.tenant = tenant
        else:
            _tenant.set(tenant)


@contextmanager
def tenant_in_coroutines() -> Iterator[None]:
    """Give this thread's tenant to the block's coroutines, or raise ConfigurationError."""
    library: Any = sys.modules.get("django_multitenant.utils")  # Its models have imported it.
    if library is None or not _install_storage(library):
        yield
        return
    token = _tenant.set(library.get_current_tenant())
    try:
        yield
    finally:
        _tenant.reset(token)


def with_current_tenant(function: Callable[[], T]) -> Callable[[], T]:
    """Carry an async task's tenant into one of its job's threads, which may get no context."""
    if (tenant := _tenant.get()) is _OUTSIDE_TASK:
        return function

    def call() -> T:
        _tenant.set(tenant)
        return function()

    return call


def _install_storage(library: Any) -> bool:
    """Make the library use our variable if possible. Refuse a tenant that would be lost."""
    storage = getattr(library, "_context", None)
    if storage is not None and getattr(settings, "TENANT_USE_ASGIREF", True):
        if not isinstance(storage, _TenantStorage):
            library._context = _TenantStorage(storage)
        return True
    if library.get_current_tenant() is not None:
        raise ConfigurationError(
            "This async task would not see django-multitenant's current tenant, so it could read "
            "and change every tenant's rows. Remove TENANT_USE_ASGIREF = False from your "
            "settings, and use django-multitenant 4.1 or later. Or make the task synchronous."
        )
    return False
