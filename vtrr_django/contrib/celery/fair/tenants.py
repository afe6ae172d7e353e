"""Decide the tenant of a Celery task that is being sent."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any

from celery.contrib.django.task import DjangoTask
from django.db import DEFAULT_DB_ALIAS, connections

from vtrr_django.conf import get_settings
from vtrr_django.contrib.celery.broker import logger
from vtrr_django.contrib.celery.fair.options import TENANT, FairOptions
from vtrr_django.db.transactions import Callback, wrapping_callbacks
from vtrr_django.domain.context.current_tenant import (
    callback_origin,
    has_switched,
    new_job_tenant,
    tenant,
)
from vtrr_django.domain.values import check_partition_key
from vtrr_django.execution.connections import schemas


def take_tenant(
    fair: FairOptions,
    headers: dict[str, Any],
    name: str,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
) -> str:
    """Return a message's tenant, and remove our header from it."""
    if callback_origin() and headers.get(schemas.HEADER) == schemas.selected():
        headers[schemas.HEADER] = schemas.of_new_jobs()  # The add-on chose that of the commit.
    if (given := headers.pop(TENANT, None)) is not None:
        return _checked(given)
    key = new_job_tenant()
    if key is None and fair.tenant is not None:
        key = _checked(fair.tenant(name, args, kwargs))
    if not (schema := headers.get(schemas.HEADER)):
        return key or ""
    if schema == schemas.public():
        # That is also the default, in which a tenant() block still selects its TENANT_SCOPE.
        is_given = schema != schemas.of_new_jobs() and not headers.get("retries")
        return "" if is_given or has_switched() else key or ""
    has_scope = get_settings().tenant_scope is not None
    if not key:
        return "" if has_scope and not schemas.is_scope_key(schema) else _checked(schema)
    found = _checked(schemas.tenant_in(schema, key))
    if has_scope and found != key and schema == schemas.of_new_jobs():
        message = "Task %s runs in the schema %r in which it was sent, not as the tenant %r."
        logger.warning(message, name, schema, key)
    return found


def _checked(key: object) -> str:
    return "" if key is None else check_partition_key(key, "tenant", required=False)


def keep_tenant_until_commit() -> None:
    """Make ``delay_on_commit()`` use the tenant of its call, not that of the commit."""
    for name in ("delay_on_commit", "apply_async_on_commit"):
        if not hasattr(method := getattr(DjangoTask, name), "vtrr_keeps_tenant"):
            setattr(DjangoTask, name, _keeping_tenant(method))


def _keeping_tenant(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def send_on_commit(task: Any, /, *args: Any, **kwargs: Any) -> Any:
        as_tenant, has_scope = tenant(new_job_tenant()), get_settings().tenant_scope is not None

        def wrap(callback: Callback) -> Callback:
            send = as_tenant(callback)
            return schemas.in_selected_schema(send) if has_scope else send

        with wrapping_callbacks(connections[DEFAULT_DB_ALIAS], wrap):
            return method(task, *args, **kwargs)

    send_on_commit.vtrr_keeps_tenant = True  # type: ignore[attr-defined]
    return send_on_commit
