from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0008_labels"),
    ]

    operations = [
        migrations.CreateModel(
            name="BulkAction",
            fields=[
                (
                    "key",
                    vtrr_django.db.fields.KeyField(
                        max_length=32, primary_key=True, serialize=False
                    ),
                ),
                ("action", models.CharField(max_length=16)),
                ("user", models.TextField()),
                ("selection", models.JSONField()),
                ("description", models.TextField()),
                ("list_query", models.TextField()),
                ("selected", models.JSONField()),
                ("excluded", models.JSONField()),
                ("last_seq", models.BigIntegerField()),
                ("log_entry", models.BigIntegerField(db_index=True)),
                ("queue_log_entries", models.JSONField(default=dict)),
                ("state", models.CharField(default="running", max_length=16)),
                ("cursor", models.BigIntegerField(default=0)),
                ("visited", models.BigIntegerField(default=0)),
                ("done", models.JSONField(default=dict)),
                ("skipped", models.JSONField(default=dict)),
                ("errors", models.BigIntegerField(default=0)),
                ("locked_by", models.CharField(default="", max_length=16)),
                ("updated_at", vtrr_django.db.fields.InstantField()),
            ],
            options={
                "default_permissions": (),
            },
        ),
    ]
