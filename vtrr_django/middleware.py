"""Give jobs the tenant of the request that enqueues them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from asgiref.sync import iscoroutinefunction
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.http import HttpRequest
from django.utils.decorators import sync_and_async_middleware

from vtrr_django.conf import get_settings
from vtrr_django.domain.context.current_tenant import restart_block, tenant
from vtrr_django.execution.connections import schemas
from vtrr_django.queues.enqueuing.enqueue import suggest_async_methods

_Handler = Callable[[HttpRequest], Any]


@sync_and_async_middleware
def tenant_middleware(get_response: _Handler) -> _Handler:
    """Run each request in a ``tenant()`` block, with the key from ``VTRR["REQUEST_TENANT"]``.

    That function is called when a job is enqueued, so it sees a user that the view authenticated.
    """
    get_key = get_settings().request_tenant
    if get_key is None:
        raise ImproperlyConfigured(
            "tenant_middleware requires VTRR['REQUEST_TENANT']. Set it to a function that takes a "
            "request and returns its tenant's key."
        )

    def key_of(request: HttpRequest) -> Any:
        try:
            return get_key(request)
        except SynchronousOnlyOperation as error:
            suggest_async_methods(error)
            raise

    def middleware(request: HttpRequest) -> Any:
        with tenant(partial(key_of, request)):
            return get_response(request)

    async def async_middleware(request: HttpRequest) -> Any:
        with tenant(partial(key_of, request)):
            return await get_response(request)

    handler = async_middleware if iscoroutinefunction(get_response) else middleware
    if schemas.is_used():  # Under ASGI, only this hook sees the view's database connection.
        handler.process_view = lambda *args: restart_block()  # type: ignore[union-attr]
    return handler
