"""A project whose TENANT_SCOPE sets a PostgreSQL role. A tenant's key is its role and schema."""

from contextlib import contextmanager

from django.db import connections, transaction


def query(sql, params=None):
    with connections["postgres"].cursor() as cursor:
        cursor.execute(sql, params)
        return cursor.fetchall() if cursor.description else None


@contextmanager
def set_role(key):
    [(previous,)] = query("SELECT current_setting('role')")
    query(f"SET ROLE {key}")
    query(f"SET search_path = {key}")
    try:
        yield
    finally:
        query("SELECT set_config('role', %s, false)", [previous])
        query("RESET search_path")


@contextmanager
def set_local_role(key):
    with transaction.atomic(using="postgres"):
        query(f"SET LOCAL ROLE {key}")
        query(f"SET LOCAL search_path = {key}")
        yield
