from typing import Any

from django.db import migrations, models


class AppendPrimaryKey(migrations.AddIndex):
    """Add ``seq`` to a tenant index. Only PostgreSQL needs it, because the others imply it.

    The index keeps its name, which queries refer to. It is built without blocking workers, and an
    interrupted migration can be run again.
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
        schema_editor.add_index(model, new, concurrently=concurrently)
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
