"""Add a table for the keys of the finished jobs that retention has deleted."""

from django.db import migrations, models

from vtrr_django.db import fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0031_site_record"),
    ]

    operations = [
        migrations.CreateModel(
            name="JobKey",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("id", fields.KeyField(max_length=64)),
                ("queue", fields.KeyField(max_length=64)),
                ("partition_key", fields.KeyField(blank=True, max_length=255)),
                ("task_name", fields.KeyField(max_length=255)),
                ("msg_id", fields.KeyField(blank=True, max_length=255, null=True)),
                ("digest", fields.KeyField(blank=True, max_length=32)),
                ("failed", models.BooleanField()),
                ("ended_at", models.DateTimeField()),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["queue", "msg_id"], name="vtrr_key_msg_id"),
                    models.Index(fields=["queue", "ended_at"], name="vtrr_key_at"),
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "id"), name="vtrr_key_id"),
                ],
            },
        ),
    ]
