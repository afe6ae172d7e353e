"""Add the table of RELIABLE_ENQUEUE. Workers can keep running."""

from django.db import migrations, models

from vtrr_django.db import fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0027_lost_jobs"),
    ]

    operations = [
        migrations.CreateModel(
            name="UnsentJob",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", fields.KeyField(max_length=64)),
                (
                    "id",
                    fields.KeyField(
                        help_text="The id that the enqueue has returned.", max_length=64
                    ),
                ),
                (
                    "job_id",
                    fields.KeyField(
                        help_text="The same, unless this repeats a unique job.", max_length=64
                    ),
                ),
                ("msg_id", fields.KeyField(max_length=255, null=True)),
                ("partition_key", fields.KeyField(blank=True, max_length=255)),
                ("task_name", fields.KeyField(max_length=255)),
                ("payload", fields.ExactTextField()),
                ("details", fields.ExactTextField(help_text="The job's other fields, as JSON.")),
                ("created_at", fields.InstantField()),
                (
                    "claim",
                    fields.KeyField(
                        help_text="Identifies the rows that are sent together.", max_length=32
                    ),
                ),
                ("claimed_until", fields.InstantField(null=True)),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["claim"], name="vtrr_unsent_claim"),
                    models.Index(fields=["id"], name="vtrr_unsent_id"),
                    models.Index(fields=["msg_id"], name="vtrr_unsent_msg_id"),
                    models.Index(
                        fields=["queue", "partition_key", "seq"], name="vtrr_unsent_order"
                    ),
                ],
            },
        ),
    ]
