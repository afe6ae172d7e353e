"""Delete what only releases before 0.6.0 have used. Workers can go on."""

import re

from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

_PROGRESS = re.compile(r" \[run \S+ \S+ \{.*\}\]\Z", re.DOTALL)


def empty_averages(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Delete the rows, which name tenants. 0.6.0's workers still need the table."""
    model = apps.get_model("vtrr_django", "RuntimeAverage")  # type: ignore[misc]
    model.objects.using(schema_editor.connection.alias).all().delete()


def strip_progress(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Remove the data that 0.1.0 has appended to the admin's log entries for bulk actions."""
    connection = schema_editor.connection
    if not {"django_admin_log", "django_content_type"} <= set(
        connection.introspection.table_names()
    ):
        return
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT id, change_message FROM django_admin_log WHERE change_message LIKE %s "
            "AND content_type_id IN (SELECT id FROM django_content_type WHERE app_label = %s)",
            ["% [run %", "vtrr_django"],
        )
        for pk, message in cursor.fetchall():
            cursor.execute(
                "UPDATE django_admin_log SET change_message = %s WHERE id = %s",
                [_PROGRESS.sub("", message), pk],
            )


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0034_batch_tables"),
    ]

    operations = [
        migrations.RunPython(
            empty_averages, migrations.RunPython.noop, hints={"model_name": "runtimeaverage"}
        ),
        migrations.SeparateDatabaseAndState(
            state_operations=[migrations.DeleteModel(name="RuntimeAverage")]
        ),
        migrations.RunPython(strip_progress, migrations.RunPython.noop),
    ]
