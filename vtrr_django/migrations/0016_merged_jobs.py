from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0015_lease_marks"),
    ]

    operations = [
        migrations.CreateModel(
            name="MergedJob",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("id", vtrr_django.db.fields.KeyField(max_length=64)),
                ("partition_key", vtrr_django.db.fields.KeyField(blank=True, max_length=255)),
                ("enqueued_at", vtrr_django.db.fields.InstantField()),
                ("updated_at", vtrr_django.db.fields.InstantField()),
                ("merged_into", vtrr_django.db.fields.KeyField(max_length=64)),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["queue", "merged_into"], name="vtrr_merged_into")],
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "id"), name="vtrr_merged_id")
                ],
            },
        ),
    ]
