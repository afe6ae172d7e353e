"""A check for copies of our tables in django-tenants' schemas.

A tenant's requests enqueue into its copy, but workers only read the public schema.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from django.core import checks
from django.core.checks import CheckMessage
from django.db import OperationalError, connections

from vtrr_django.execution.connections import schemas
from vtrr_django.models.tables import JOB

_SCHEMAS_SHOWN = 5

_COPIES = (
    "SELECT schemaname, bool_or(tablename = %s) FROM pg_tables "
    "WHERE starts_with(tablename, 'vtrr_django_') AND schemaname <> %s GROUP BY 1"
)
_HINT = (
    "List vtrr_django in SHARED_APPS and not in TENANT_APPS. Then move the jobs to the public "
    "schema, and drop the vtrr_django_* tables in the tenants' schemas. The SQL for that is in "
    'the manual, docs/reference/upgrading.md, under "Queue tables in tenants\' schemas". '
    "VTRRRouter created such tables until version 0.2.0, and can now stay in DATABASE_ROUTERS."
)


def check_tenant_schemas(
    *, databases: Sequence[str] | None = None, **kwargs: Any
) -> Iterator[CheckMessage]:
    """W029: A tenant's schema has its own queue tables. E023: Jobs are waiting in them."""
    alias = schemas.database()
    # migrate_schemas repeats the checks for each tenant.
    if not schemas.is_used() or alias not in (databases or ()) or schemas.is_tenant_selected(alias):
        return
    try:
        copies = _find_copies(connections[alias])
    except OperationalError:  # The command reports an unavailable database itself.
        return
    if not copies:
        return
    names = ", ".join(list(copies)[:_SCHEMAS_SHOWN])
    if len(copies) > _SCHEMAS_SHOWN:
        names += f" and {len(copies) - _SCHEMAS_SHOWN} more"
    message = f"These tenants' schemas have their own queue tables, which no worker reads: {names}."
    if any(copies.values()):
        yield checks.Error(f"{message} Jobs are waiting in them.", hint=_HINT, id="vtrr.E023")
    else:
        yield checks.Warning(message, hint=_HINT, id="vtrr.W029")


def _find_copies(connection: Any) -> dict[str, bool]:
    """Return the tenants' schemas that have our tables, and for each whether it has jobs."""
    with connection.cursor() as cursor:
        cursor.execute(_COPIES, [JOB, schemas.public()])
        has_job_table = dict(cursor.fetchall())
        # Other schemas may belong to another project.
        copies = dict.fromkeys(schemas.of_tenants(has_job_table), False)
        for schema in filter(has_job_table.get, copies):
            cursor.execute(f"SELECT 1 FROM {connection.ops.quote_name(schema)}.{JOB} LIMIT 1")  # noqa: S608
            copies[schema] = cursor.fetchone() is not None
    return copies
