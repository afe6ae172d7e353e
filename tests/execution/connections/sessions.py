"""Jobs that leave state in their database sessions. A failed assertion fails the job."""

import asyncio
import os
from contextlib import contextmanager

from asgiref.sync import sync_to_async
from django.db import connections

from vtrr_django import current_tenant

FUNCTIONS = {
    "postgresql": "CREATE FUNCTION select_tenant(name text) RETURNS text LANGUAGE sql "
    "AS $$ SELECT set_config('app.tenant', name, false) $$",
    "mysql": "CREATE FUNCTION select_tenant(name text) RETURNS text NO SQL RETURN @tenant := name",
}
READ_SETTING = {
    "postgresql": "SELECT current_setting('app.tenant', true)",
    "mysql": "SELECT @tenant",
}


def query(alias, sql, *params):
    with connections[alias].cursor() as cursor:
        cursor.execute(sql, params or None)
        return [row[0] for row in cursor.fetchall()] if cursor.description else None


@contextmanager
def stored_function(alias):
    sql = FUNCTIONS.get(connections[alias].vendor)
    if sql:
        query(alias, sql)
    try:
        yield
    finally:
        if sql:
            query(alias, "DROP FUNCTION select_tenant")


def stage(alias, tenant):
    """Leave the tenant's name in a session. Return the names that were there before."""
    query(alias, "CREATE TEMPORARY TABLE IF NOT EXISTS staging (tenant varchar(20))")
    found = set(query(alias, "SELECT tenant FROM staging"))
    query(alias, "INSERT INTO staging VALUES (%s)", tenant)
    if read := READ_SETTING.get(connections[alias].vendor):
        found.update(filter(None, query(alias, read)))
        query(alias, "SELECT select_tenant(%s)", tenant)
    return found


def import_rows(self, *aliases):
    for alias in aliases:
        found = stage(alias, current_tenant())
        assert found <= {current_tenant()}, f"{current_tenant()} saw {found}"


def import_prepared_rows(self, alias):
    assert query(alias, "SELECT current_setting('app.prepared', true)") == ["yes"]
    if not os.environ.get("VTRR_TEST_REUSE_MAX"):
        import_rows(self, alias)


async def import_rows_async(self, alias):
    await sync_to_async(import_rows)(self, alias)


async def import_rows_in_a_thread(self, alias):
    tenant = current_tenant()
    found = await asyncio.get_running_loop().run_in_executor(None, stage, alias, tenant)
    assert found <= {tenant}, f"{tenant} saw {found}"
