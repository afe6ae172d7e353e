from typing import Any

from django.db import migrations, models

SMALL_TABLE = 100_000
"""Indexing this many rows takes a fraction of a second."""


def may_build_concurrently(schema_editor: Any, model: Any) -> bool:
    """Return whether a concurrent build is both worthwhile and safe.

    It waits for every older snapshot in the database. A session that is waiting for an advisory
    lock has one, so the two would deadlock if this migration runs under that lock.
    """
    if schema_editor.collect_sql:
        return True
    connection = schema_editor.connection
    if not model.objects.using(connection.alias).order_by()[SMALL_TABLE:].exists():
        return False
    with connection.cursor() as cursor:  # The lock may be held by another connection.
        cursor.execute(
            "SELECT 1 FROM pg_locks JOIN pg_database ON oid = database WHERE locktype = 'advisory' "
            "AND mode = 'ExclusiveLock' AND datname = current_database()"
        )
        return cursor.fetchone() is None


class AppendPrimaryKey(migrations.AddIndex):
    """Add ``seq`` to a tenant index. Only PostgreSQL needs it, because the others imply it.

    The index keeps its name, which queries refer to. An interrupted migration can be run again.
    Dropping an index concurrently only waits for the transactions that have used its table.
    """

    def state_forwards(self, app_label: str, state: Any) -> None:
        state.remove_index(app_label, self.model_name_lower, self.index.name)
        super().state_forwards(app_label, state)

    def database_forwards(
        self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any
    ) -> None:
        model = to_state.apps.get_model(app_label, self.model_name)
        connection, name = schema_editor.connection, self.index.name
        if connection.vendor != "postgresql" or not self.allow_migrate_model(
            connection.alias, model
        ):
            return
        [index] = [index for index in model._meta.indexes if index.name == name]
        new = models.Index(fields=index.fields, name=f"{name}_2")
        concurrently = not connection.in_atomic_block
        schema_editor.remove_index(model, new, concurrently=concurrently)
        schema_editor.add_index(
            model, new, concurrently=concurrently and may_build_concurrently(schema_editor, model)
        )
        schema_editor.remove_index(model, index, concurrently=concurrently)
        schema_editor.rename_index(model, new, index)

    database_backwards = database_forwards

    def describe(self) -> str:
        return f"Add seq to index {self.index.name}"


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("vtrr_django", "0019_batch_names")]

    operations = [
        AppendPrimaryKey(
            model_name=f"{status}job",
            index=models.Index(
                fields=["queue", "partition_key", "seq"], name=f"vtrr_{status}_partition"
            ),
        )
        for status in ("completed", "failed")
    ]
