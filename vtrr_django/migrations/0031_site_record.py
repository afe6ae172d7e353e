"""Give the default database a random id, which its Redis queues remember."""

import secrets
from importlib import import_module
from typing import Any

from django.db import migrations

from vtrr_django.db import fields

CreateInDefault = import_module("vtrr_django.migrations.0030_job_records").CreateInDefault


class CreateWithRow(CreateInDefault):  # type: ignore[misc, valid-type]
    """Insert the row wherever the table is created."""

    def database_forwards(
        self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any
    ) -> None:
        super().database_forwards(app_label, schema_editor, from_state, to_state)
        model, alias = to_state.apps.get_model(app_label, self.name), schema_editor.connection.alias
        if self.allow_migrate_model(alias, model) and not schema_editor.collect_sql:
            model.objects.using(alias).create(name="id", value=secrets.token_hex(16))


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0030_job_records"),
    ]

    operations = [
        CreateWithRow(
            name="SiteRecord",
            fields=[
                ("name", fields.KeyField(max_length=32, primary_key=True, serialize=False)),
                ("value", fields.KeyField(blank=True, max_length=32)),
            ],
            options={"default_permissions": ()},
        ),
    ]
