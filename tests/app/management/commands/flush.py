"""A faster ``flush``, which Django calls after every transactional test.

Django's own command truncates every table and then recreates the content types and permissions.
That takes longer than most tests do. This one only empties the tables that a test wrote to.
"""

from django.apps import apps
from django.core.management.commands import flush
from django.db import connections

CREATED_BY_MIGRATE = {"auth_permission", "django_content_type", "vtrr_django_siterecord"}

# On PostgreSQL, DELETE is much faster than TRUNCATE for a few rows, but the dead rows of a large
# table would slow down the following tests.
TRUNCATE_FROM_ROWS = 500


class Command(flush.Command):
    def handle(self, *, database, **options):
        connection = connections[database]
        counts = row_counts(connection)
        used = [table for table, count in counts.items() if count]
        if not used:
            return
        if connection.vendor == "postgresql" and max(counts.values()) < TRUNCATE_FROM_ROWS:
            statements = [f"DELETE FROM {table}" for table in used]
        else:
            statements = connection.ops.sql_flush(self.style, used, allow_cascade=True)
        connection.ops.execute_sql_flush(statements)


def row_counts(connection):
    models = apps.get_models(include_auto_created=True)
    tables = sorted(
        {one._meta.db_table for one in models if one._meta.managed} - CREATED_BY_MIGRATE
    )
    with connection.cursor() as cursor:
        cursor.execute("SELECT " + ", ".join(f"(SELECT COUNT(*) FROM {one})" for one in tables))
        return dict(zip(tables, cursor.fetchone(), strict=True))
