"""Support for django-tenants: our tables are public, and a job keeps the schema of its enqueue."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, wraps
from importlib import import_module
from typing import Any, Final, TypeVar

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ObjectDoesNotExist, SynchronousOnlyOperation, ValidationError
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import TransactionManagementError

from vtrr_django.conf import get_settings
from vtrr_django.domain.context.current_tenant import callback_origin

T = TypeVar("T")

HEADER: Final = "_schema_name"
"""The header in which tenant-schemas-celery sends a task's schema."""

_CANNOT_QUERY: Final = (SynchronousOnlyOperation, TransactionManagementError)


def is_used() -> bool:
    """Return whether the project uses django-tenants."""
    return apps.apps_ready and apps.is_installed("django_tenants")


def public() -> str:
    """Return the name of the schema that all tenants share."""
    return getattr(settings, "PUBLIC_SCHEMA_NAME", "public")


def selected() -> str:
    """Return the schema of this thread's connection."""
    return getattr(_connection(), "schema_name", None) or public()


def of_new_jobs() -> str:
    """Return the selected schema, or in a ``tenant()`` block's callback, that of its origin."""
    return str(mark[1]) if (mark := callback_origin()) else selected()


def database() -> str:
    """Return the alias of the database that has the tenants' schemas."""
    return getattr(settings, "TENANT_DB_ALIAS", DEFAULT_DB_ALIAS)


def is_tenant_selected(alias: str) -> bool:
    """Return whether this thread's connection to a database is in a tenant's schema."""
    return is_used() and getattr(connections[alias], "schema_name", None) not in (None, public())


@contextmanager
def in_public(alias: str) -> Iterator[None]:
    """Select the public schema, which has our tables, if a tenant's schema is selected."""
    with ExitStack() as stack:
        if is_tenant_selected(alias):
            stack.enter_context(_utils().schema_context(public(), database=alias))
        yield


def shared_tables(alias: str) -> list[str]:
    """Return the names of a database's tables, whichever tenant is selected."""
    with in_public(alias):
        return connections[alias].introspection.table_names()


def of_tenants(names: Collection[str]) -> list[str]:
    """Return the names that are schemas of this project's tenants."""
    model = _utils().get_tenant_model()
    if not names or model._meta.db_table not in shared_tables(database()):
        return []
    tenants = model._base_manager.using(database()).filter(schema_name__in=list(names))
    return sorted(tenants.values_list("schema_name", flat=True))


def of_request(request: Any) -> str:
    """Return the tenant schema that a Celery request names, or an empty string."""
    schema = (request.headers or {}).get(HEADER) or request.get(HEADER)
    return schema if schema and schema != public() else ""


class SchemaSwitches:
    """Makes a switch of schemas inside a ``tenant()`` block change the tenant of new jobs.

    ``TENANT_SCOPE`` would otherwise run them in the schema of the block's tenant.
    """

    def __init__(self) -> None:
        _count_blocks()

    def mark(self) -> tuple[Any, str, int]:
        return _connection(), selected(), _open_blocks(_connection())

    def has_switched(self, mark: Any) -> bool:
        connection, before, blocks = mark or (_connection(), public(), 0)
        # Another thread's connection says nothing about what has happened in the block.
        if connection is not _connection():
            return False
        return selected() != before or _open_blocks(connection) > blocks

    def tenant(self, key: str | None) -> str | None:
        schema = of_new_jobs()
        if key is None:
            return schema if is_scope_key(schema) else None
        return key if get_settings().tenant_scope is None else tenant_in(schema, key)


def tenant_in(schema: str, key: str) -> str:
    """Return the tenant for work in a schema. A project can keep keys that aren't schema names."""
    if key == schema or not is_used():
        return schema
    try:
        return schema if _utils().schema_exists(key) else key
    except _CANNOT_QUERY:
        return key


def is_scope_key(schema: str) -> bool:
    """Return whether there is a ``TENANT_SCOPE`` that takes this tenant schema's name as a key."""
    if (scope := get_settings().tenant_scope) is None or schema == public():
        return False
    try:
        scope(schema)
    except (ObjectDoesNotExist, ValidationError, ValueError, LookupError, *_CANNOT_QUERY):
        return False
    return True


def in_selected_schema(call: Callable[[], T]) -> Callable[[], T]:
    """Return a function that makes the call in the schema that is selected now."""
    if not is_used():
        return call
    tenant = _connection().tenant

    def call_in_schema() -> T:
        if selected() == tenant.schema_name:
            return call()
        with _utils().tenant_context(tenant):
            return call()

    return call_in_schema


@cache
def _count_blocks() -> None:
    """Make each connection count the ``schema_context()`` and ``tenant_context()`` it is in.

    A block may select the schema that was current before a ``tenant()`` block. Nothing else
    distinguishes that from code that only resets the connection, as creating a tenant does.
    """
    for manager in (_utils().schema_context, _utils().tenant_context):
        manager.__enter__ = _counting(manager.__enter__, 1)
        manager.__exit__ = _counting(manager.__exit__, -1)


def _counting(method: Callable[..., T], change: int) -> Callable[..., T]:
    @wraps(method)
    def call(manager: Any, *args: Any) -> T:
        result = method(manager, *args)
        connection: Any = connections[manager.database]
        connection.vtrr_schema_blocks = _open_blocks(connection) + change
        return result

    return call


def _open_blocks(connection: Any) -> int:
    return getattr(connection, "vtrr_schema_blocks", 0)


def _connection() -> Any:
    return connections[database()]


def _utils() -> Any:
    return import_module("django_tenants.utils")
